# Unpacks the Docker of Debian's unstable release into ENGINE_PACKAGES, after common.bash. It runs once its usr lies over /usr.
# shellcheck shell=bash disable=SC2154
unpack_engine() {
    local mirror package options
    # shellcheck disable=SC2016 # The placeholder is apt's.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | sed -n 1p)
    mkdir -p "$dir/apt/lists/partial" "$dir/apt/packages"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >"$dir/apt/sources.list"
    options=(-qq -o "Dir::Etc::SourceList=$dir/apt/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$dir/apt/lists"
        -o "Dir::Cache=$dir/apt" -o APT::Sandbox::User=root)
    apt-get "${options[@]}" update || return
    (cd "$dir/apt/packages" && apt-get "${options[@]}" download docker.io docker-buildx containerd runc tini libc6 libseccomp2) || return
    for package in "$dir"/apt/packages/*.deb; do dpkg -x "$package" "$ENGINE_PACKAGES"; done
}
