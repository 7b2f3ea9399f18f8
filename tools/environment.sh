# Sourced by the commands in this folder, which set $root. If .venv is up to date, this only computes a checksum.

# ensure_environment runtime|dev
ensure_environment() {
    mark="$(cat "$root/pyproject.toml" "$root/tools/pins/respkv.txt" | cksum) $root"
    stamp=
    if [ -x "$root/.venv/bin/python" ] && [ -f "$root/.venv/respkv-$1.stamp" ]; then
        IFS= read -r stamp < "$root/.venv/respkv-$1.stamp" || :
    fi
    if [ "$stamp" != "$mark" ]; then
        find_python
        "$found" "$root/tools/environment.py" "$1" "$mark"
    fi
}

# Sets $found to a Python that can create the environment and install the libraries. Each candidate is run, because it may be a
# shim of pyenv for a version that is not active.
find_python() {
    bare=
    for candidate in ${RESPKV_PYTHON:+"$RESPKV_PYTHON"} python3.14 python3 python \
        "${PYENV_ROOT:-${HOME:-}/.pyenv}"/versions/3.14*/bin/python3 /usr/local/bin/python3; do
        if ! "$candidate" "$root/tools/environment.py" check >/dev/null 2>&1; then
            [ "$candidate" != "${RESPKV_PYTHON:-}" ] || echo "respkv: RESPKV_PYTHON=$candidate is not $(python_needed)." >&2
            continue
        fi
        if "$candidate" -c 'import ensurepip, venv' >/dev/null 2>&1; then
            found=$candidate
            return
        fi
        bare=$candidate
    done
    if [ -n "$bare" ]; then
        echo "respkv: $bare cannot make virtual environments; on Debian and Ubuntu, install python3.14-venv." >&2
    else
        echo "respkv needs $(python_needed) and found none; RESPKV_PYTHON may name one." >&2
    fi
    exit 1
}

python_needed() {
    echo "CPython $(sed -n 's/^requires-python = "\(.*\)"/\1/p' "$root/pyproject.toml") with the GIL"
}
