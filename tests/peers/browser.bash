# For the scripts that use Chromium: sets `platformd`, the directory `screenshots`, and `driver`, the URL of a running
# chromedriver. Exits with 77 if Chromium is not installed and cannot be.
if ! command -v chromium >/dev/null || ! command -v chromedriver >/dev/null; then
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        install=(apt-get install -y -q --no-install-recommends chromium chromium-driver)
        "${install[@]}" >/dev/null 2>&1 || { apt-get update -q >/dev/null && "${install[@]}" >/dev/null; } || true
    fi
fi
for program in chromium chromedriver python3; do
    if ! command -v "$program" >/dev/null; then
        echo "$program is not installed (Debian: apt-get install chromium chromium-driver python3)"
        exit 77
    fi
done

screenshots=${CARGO_TARGET_DIR:-target}/browser
mkdir -p "$screenshots"
. tests/peers/common.bash
platformd=$(binary_under_test)

driver_port=$(free_port)
driver=http://127.0.0.1:$driver_port
chromedriver --port="$driver_port" >"$dir/chromedriver.log" 2>&1 &
pids+=($!)
wait_for 30 "chromedriver" curl -fsS "$driver/status"
export platformd
