#!/usr/bin/env bash
# The functions that the release check and the extended steps share. The caller defines a function step_NAME for each of its steps.

# The fuzzer would replace the seed 0 with a random one.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$RANDOM} HASTMON_TEST_SEED=${HASTMON_TEST_SEED:-$((RANDOM + 1))} HASTMON_TEST_STRICT=1
built=$(realpath -m "${CARGO_TARGET_DIR:-target}")
musl=$(uname -m)-unknown-linux-musl

# The scripts and the Rust tests run the programs of the package.
export HASTMON_BIN=$built/$musl/release
export HASTMON_TEST_PROGRAMS=$HASTMON_BIN

# The output that a run prints later.
results=$(mktemp -d)
trap 'rm -rf "$results"' EXIT

seeds() { echo "PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED HASTMON_TEST_SEED=$HASTMON_TEST_SEED"; }

# A failure ends the whole run, because the steps would test outdated programs.
build_package() {
    sh tests/lib/tools dpkg-deb:dpkg rpmbuild:rpm
    rm -rf target/packages
    # The profile is that of packaging/release.
    CARGO_PROFILE_RELEASE_LTO=fat packaging/build "$musl"
    for program in hastmon hastmonctl; do
        # The wording and the exit code of ldd depend on its version.
        { ldd "$HASTMON_BIN/$program" 2>&1 || :; } | grep -E "statically linked|not a dynamic executable"
    done
    echo "$(clock $SECONDS) min  building $("$HASTMON_BIN/hastmon" --version)" >>"$results/summary"
}

# The simulator and the models share one optimised build.
optimised() { cargo "$1" --locked --profile simulation -p hastmon-simulator -p hastmon-core -p hastmon-lease --features hastmon-simulator/mutations "${@:2}"; }
build_searches() { optimised build --bin hastmon-simulator --test in_sync_model --test only_copy_model; }
models() { optimised test "$@" -- --ignored --test-threads=1; }

simulate() { # OPTION...
    echo "hastmon-simulator $*"
    "$built/simulation/hastmon-simulator" "$@"
}
# The higher bits of a seed select the simulator's options.
new_simulator_seed() { echo $((RANDOM << 15 | RANDOM)); }
# shellcheck disable=SC2034 # The callers use it.
simulator_modes=("" --replicated "--pair --replicated" --pair "--replicated --operations" "--replicated --recoveries" --operations --fair --mixed
    "--pair --replicated --recoveries" --slow-starts --proxy "--replicated --slow-starts" "--replicated --unloadable" "--fair --operations" "--fair --replicated --operations")

# crates/hastmon/tests/soak/main.rs lists the settings, and explains how to replay a round.
play_rounds() { # MODULE SETTING...
    echo "HASTMON_TEST_SEED=$HASTMON_TEST_SEED ${*:2}"
    env "${@:2}" tests/run --test soak --run-ignored only --no-capture "$1::extended::"
}
soak() { play_rounds rounds "$@"; }
chaos() { play_rounds chaos "$@"; }

clock() { printf '%3d:%02d' $(($1 / 60)) $(($1 % 60)); }

check_steps() { # ALL_STEPS STEP...
    local step
    for step in "${@:2}"; do
        [[ " $1 " == *" $step "* ]] || { echo "There is no step $step. The steps are: $1" >&2 && exit 64; }
    done
}

# A step ends at its first failure. Do not call this in a condition, because bash would then ignore -e within the step.
run_step() { # STEP
    printf '\n== %s (after %s min) %s\n' "$1" "$(clock $SECONDS)" "$(seeds)"
    (set -e && "step_$1")
}

# Runs a step, and adds its result to the summary.
step_runner=time_step
time_step() { # STEP
    local began=$SECONDS code
    run_step "$1"
    code=$?
    echo "$(clock $((SECONDS - began))) min  $1$([ $code = 0 ] || echo ': FAILED')" >>"$results/summary"
}

# After a failed step, the next one still runs.
run_in_turn() { # STEP...
    local step
    set +e
    # Bash would go on if the step caught Ctrl-C and exited.
    trap 'exit 130' INT
    for step; do "$step_runner" "$step"; done
}

# Runs two lists of steps at once. The output of the second appears when both have ended.
run_both() { # STEPS STEPS
    # shellcheck disable=SC2086 # Lists of words.
    {
        # Without the trap, it would ignore Ctrl-C.
        (trap - INT && run_in_turn $2) >"$results/second" 2>&1 &
        run_in_turn $1
    }
    wait $!
    cat "$results/second"
}

# Prints the time of each step, and fails if one has failed.
report_steps() { # MESSAGE_OF_SUCCESS
    printf '\n%s\n%s min  in all\n' "$(cat "$results/summary")" "$(clock $SECONDS)"
    ! grep -q ': FAILED$' "$results/summary" || { echo "FAILED: see above." && exit 1; }
    echo "$1"
}
