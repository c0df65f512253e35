# shellcheck shell=bash
# The functions that .ci/run and .ci/thorough share. Only missing Debian packages are installed on
# the machine. Everything else goes into $scratch, which is deleted at the end.

fail() {
    echo "$1" >&2
    exit 2
}

# report NAME STATUS SECONDS
report() {
    echo "$1 $([ "$2" = 0 ] && echo passed || echo FAILED) in $3 s"
}

run_part() {
    echo "+ pytest --part $1"
    "$python" -m pytest -n auto --durations=15 --part "$1" tests apps
}

enter_clean_clone() {
    cd "$(dirname "$0")/.."
    [ -z "$(git status --porcelain)" ] || echo "Warning: your uncommitted changes are not tested." >&2
    [ "$(git rev-parse --is-shallow-repository)" = false ] ||
        echo "Warning: tests of the previous release may be skipped: run git fetch --unshallow." >&2
    scratch=$(mktemp -d)
    trap 'wait; rm -rf "$scratch"' EXIT  # an installation may still be writing there
    trap 'exit 130' INT  # pytest turns Ctrl-C into a failure, after which the next part would start
    git clone --quiet . "$scratch/quorumkit"
    cd "$scratch/quorumkit"
    mkdir "$scratch/bin"
    PATH=$scratch/bin:$PATH:/usr/sbin
    python=$scratch/environment/bin/python

    # Debian's Python is built with profile-guided optimization. One from pyenv, which may come first
    # in the path, is not, and needs about a quarter more time for the simulations.
    if /usr/bin/python3 -c "import sys; sys.exit(sys.version_info < (3, 11))" 2>/dev/null; then
        ln -s /usr/bin/python3 "$scratch/bin/python3"
    fi
    python3 -c "import ensurepip" 2>/dev/null || install_package python3-venv
    install_program gcc build-essential  # for uWSGI and the extension of apps/sqlite

    unset PYTHONDONTWRITEBYTECODE  # or each process would compile all that it imports
    export CI=true  # some test tools behave differently on a CI server, and a local run must agree
}

install_package() {
    command -v apt-get >/dev/null || fail "Install what Debian calls $1, and run this again."
    local as_root
    as_root=$([ "$(id -u)" = 0 ] || echo sudo)
    $as_root apt-get update -qq
    $as_root apt-get install -y -qq --no-install-recommends "$1" >/dev/null
}

# install_program PROGRAM [DEBIAN_PACKAGE]
install_program() {
    command -v "$1" >/dev/null || install_package "${2:-$1}"
}

install_environment() {
    echo "+ uv pip install -r tests/environment.txt"
    python3 -m venv "$scratch/environment"
    "$python" -m pip install --quiet uv==0.14.0  # pip alone needs minutes for this list
    "$python" -m uv pip install --quiet -r tests/environment.txt
}

# It has no wheels, so tests/requirements.txt leaves it out. The options shorten its build.
install_uwsgi() {
    [ -f "$(python3 -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h" ] ||
        install_package python3-dev
    UWSGI_PROFILE=pyonly CFLAGS=-O0 "$python" -m uv pip install --quiet --no-cache uwsgi==2.0.31
}

# Debian has no package for it.
install_actionlint() {
    if command -v actionlint >/dev/null; then
        return
    elif command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$scratch/conda" --channel conda-forge actionlint
        ln -s "$scratch/conda/bin/actionlint" "$scratch/bin"
    else
        install_program go golang-go
        GOBIN=$scratch/bin go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.7
    fi
}

# Debian has no package for it. Without micromamba, its test is skipped.
install_traefik() {
    if ! command -v traefik >/dev/null && command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$scratch/traefik" --channel conda-forge traefik=3.7.1
        ln -s "$scratch/traefik/bin/traefik" "$scratch/bin"
    fi
}

require_go() {
    command -v go >/dev/null || fail "Install Go 1.26 for the benchmarks, and run this again."
}

# apps/sqlite runs Python's and Django's own tests, which their usual packages leave out.
install_sqlite_test_suites() {
    local other tests
    for other in $(type -ap python3); do  # Debian 12 has no package with them, but pyenv has them
        tests=$("$other" -c "import sysconfig; print(sysconfig.get_path('stdlib'))")/test
        [ ! -d "$tests/test_sqlite3" ] || export QUORUMKIT_PYTHON_TESTS=$tests
    done
    "$python" -m pip download --quiet --no-deps --no-binary django --dest "$scratch" \
        "$(grep -o '^django==[0-9.]*' tests/requirements.txt)"
    tar -xf "$scratch"/django-*.tar.gz -C "$scratch"
    QUORUMKIT_DJANGO_TESTS=$(echo "$scratch"/django-*/tests)
    export QUORUMKIT_DJANGO_TESTS
}
