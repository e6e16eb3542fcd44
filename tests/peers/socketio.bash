# Installs python-socketio, and sets `chat`, the command of socketio_chat.py. Exits with 77 if it cannot be installed.
# shellcheck shell=bash disable=SC2154 # The script and common.bash set the variables.
if ! exclusively pip python3 -m pip install -q --only-binary :all: --target "$dir/python" \
    python-socketio==5.13.0 aiohttp==3.12.15 requests==2.32.5 >"$dir/pip.log" 2>&1; then
    not_run "python-socketio cannot be installed (needs python3 with pip, and PyPI)"
fi
# shellcheck disable=SC2034
chat=(env "PYTHONPATH=$dir/python" "$(type -P python3)" "$PWD/tests/peers/socketio_chat.py")
