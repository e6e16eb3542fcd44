#!/bin/bash
# examples/vagrant: validates the Vagrantfile, and runs `vagrant up` with the Docker provider until an app answers on all
# agents. The base image is made with debootstrap, and imported.
#   PLATFORMD_TEST_IMAGE   an image of Debian 12 that exists already
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/peers/common.bash
source tests/peers/common.bash
binary=$(binary_under_test)

docker info >/dev/null 2>&1 || not_run "no Docker engine"
packages=(vagrant vagrant-libvirt debootstrap dpkg-dev openssh-client)
dpkg -s "${packages[@]}" >/dev/null 2>&1 || apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null 2>&1 ||
    not_run "cannot install ${packages[*]}"

# A copy, so that machines of the developer stay as they are.
cp -r examples/vagrant "$dir/platformd-test-$$" && rm -rf "$dir/platformd-test-$$/.vagrant"
DPKG_DEB_COMPRESSOR_TYPE=none .ci/package --binary "$binary" --out "$dir" deb >/dev/null
cd "$dir/platformd-test-$$"
export VAGRANT_HOME=$dir/vagrant VAGRANT_CHECKPOINT_DISABLE=1 VAGRANT_DEFAULT_PROVIDER=docker NETWORK=198.51.100
export IMAGE=${PLATFORMD_TEST_IMAGE:-platformd-test-$$}
unset MASTERS AGENTS CPUS MEMORY

PACKAGE=missing.deb vagrant validate >"$dir/validate.log" 2>&1 && fail "a missing package is accepted"
expect "a missing package is reported" 1 grep -c 'no Debian package' "$dir/validate.log"
PACKAGE=$(echo "$dir"/platformd_*.deb)
export PACKAGE
expect "vagrant validate" "Vagrantfile validated successfully." vagrant validate

# `vagrant validate` needs the hypervisor. This checks the settings of its provider with the same code, and without it.
cat >"$dir/validate.rb" <<'RUBY'
require "vagrant"
env = Vagrant::Environment.new
%i[virtualbox libvirt].each do |provider|
  config = env.vagrantfile.machine_config(:agent3, provider, nil, nil, false)[:config]
  settings = config.vm.get_provider_config(provider)
  machine = Struct.new(:env, :ui, :config, :provider_config, :provider_name).new(env, env.ui, config, settings, provider)
  errors = settings.validate(machine).values.flatten
  sizes = provider == :libvirt ? [settings.cpus, settings.memory] : settings.customizations.map { _1.last.last }
  puts [provider, config.vm.box, *sizes, *errors].join(" ")
end
RUBY
expect "the settings for VirtualBox and libvirt are valid" "virtualbox debian/bookworm64 2 2048 libvirt debian/bookworm64 2 2048" \
    eval "CPUS=2 MEMORY=2048 ruby '$dir/validate.rb' | xargs"

trap 'vagrant destroy --force >/dev/null 2>&1 || true; docker rmi "platformd-test-$$" >/dev/null 2>&1 || true; stop' EXIT
if [ -z "${PLATFORMD_TEST_IMAGE:-}" ]; then
    # shellcheck disable=SC2016 # A placeholder of apt.
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m 1 '/debian/$' || true)
    debootstrap --variant=minbase bookworm "$dir/root" "$mirror" >"$dir/debootstrap.out" 2>&1 || not_run "debootstrap failed"
    tar -C "$dir/root" --exclude '*.deb' -c . | docker import - "$IMAGE" >/dev/null
fi

vagrant up >"$dir/up.log" 2>&1 || fail "vagrant up failed"
ui=$(grep -o 'Web UI: .*' "$dir/up.log" | grep -o 'https://.*')
expect "vagrant up prints the address of the UI" "https://$NETWORK.11:8443/ui/" echo "$ui"
on_first() { vagrant ssh --no-tty -c "$1" 2>>"$dir/ssh.log"; }
on_first 'platformd ca' >"$dir/ca.pem"
(umask 077 && on_first 'sudo cat /etc/platformd/credentials' >"$dir/credentials")
expect "the UI answers" 200 curl -s --noproxy '*' -o /dev/null -w '%{http_code}' --cacert "$dir/ca.pem" "$ui"
count() {
    "$binary" "$1" list -o json --url "${ui%/ui/}" --ca-file "$dir/ca.pem" --http-credentials "$dir/credentials" | grep -c "$2" || true
}
is_complete() { [ "$(count members '"isVoter": true') $(count agents '"status": "ready"')" = "3 3" ]; }
wait_for 60 "three masters vote, and three agents are ready" is_complete
echo "ok: three masters vote, and three agents are ready"

# As in README.md.
on_first 'platformd run --name hello --port 10000 -- platformd hello' >"$dir/run.log" || fail "the app does not start"
for number in 21 22 23; do
    wait_for 30 "the app answers on $NETWORK.$number" curl -fs --noproxy '*' "http://$NETWORK.$number:10000"
done
echo "ok: an app answers on all agents: $(curl -fs --noproxy '*' "http://$NETWORK.23:10000")"

{ vagrant halt master2 && vagrant up master2; } >"$dir/restart.log" 2>&1 || fail "master2 does not start again"
has_returned() { [ "$(count members '"isReachable": true')" = 3 ]; }
wait_for 120 "a master returns after a restart of its machine" has_returned
echo "ok: a master returns after a restart of its machine"
