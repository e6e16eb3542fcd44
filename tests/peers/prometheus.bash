# For the scripts that use Prometheus: exits with 77 if it is not installed and cannot be.
if ! command -v prometheus promtool >/dev/null; then
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        apt-get install -y -q --no-install-recommends prometheus >/dev/null 2>&1 ||
            { apt-get update -q >/dev/null && apt-get install -y -q --no-install-recommends prometheus >/dev/null; } || true
    fi
fi
if ! command -v prometheus promtool >/dev/null; then
    echo "prometheus and promtool are not installed (Debian: apt-get install prometheus)"
    exit 77
fi
