# For the scripts that use Prometheus, after common.bash: exits with 77 if it is not installed and cannot be.
# shellcheck shell=bash
install_from_debian 'has_programs prometheus promtool' prometheus ||
    not_run "prometheus and promtool are not installed (Debian: apt-get install prometheus)"
