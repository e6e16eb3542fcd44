# For the scripts that use Chromium: sets `platformd`, the directory `screenshots`, and `driver`, the URL of a running
# chromedriver. Exits with 77 if Chromium is not installed and cannot be.
# shellcheck shell=bash
. tests/peers/common.bash
install_from_debian 'has_programs chromium chromedriver python3' chromium chromium-driver python3 ||
    not_run "Chromium is not installed (Debian: apt-get install chromium chromium-driver python3)"

screenshots=${CARGO_TARGET_DIR:-target}/browser/$(basename "$0" .sh)
mkdir -p "$screenshots"
platformd=$(binary_under_test)

driver_port=$(free_port)
driver=http://127.0.0.1:$driver_port
chromedriver --port="$driver_port" >"$dir/chromedriver.log" 2>&1 &
pids+=($!)
wait_for 30 "chromedriver" curl -fsS "$driver/status"
export platformd
