# For the scripts that test the ingress, after common.bash: an agent on loopback with the ports `http` and `https`.
# shellcheck shell=bash disable=SC2154 # The script and common.bash set the variables.
unset PLATFORMD_HTTP_CREDENTIALS PLATFORMD_CA_FILE http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
http=$(free_port) https=$(free_port)

# The proxy outlives the agent, and ends when its directory is removed.
start_ingress_agent() { # start_ingress_agent FLAG...
    start_agent --hostname 127.0.0.1 --proxy 127.0.0.1 --ingress-http "127.0.0.1:$http" --ingress-https "127.0.0.1:$https" \
        --resources "cpus:8;$task_ports" "$@"
}
# Writes NAME.crt, NAME.key, and NAME.pem with both.
self_signed() { # self_signed NAME SUBJECT_ALT_NAME
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj "/CN=$1" -keyout "$dir/$1.key" \
        -addext "subjectAltName=$2" -addext basicConstraints=critical,CA:FALSE -out "$dir/$1.crt" 2>/dev/null
    cat "$dir/$1.crt" "$dir/$1.key" >"$dir/$1.pem"
}
