#!/usr/bin/env bash
# The records with which the release check resumes. Needs tests/lib/steps.sh, and these from the caller: the function unread_by, the steps that
# are never skipped ($forced), the seeds from the environment ($given_seeds), and the digest of the built programs ($programs).
#
# Each step has a directory with these files:
#
#     passed     the digest of the inputs, the seeds, and the lines for the summary; removed before the step runs
#     attempts   each attempt that has not passed, with the digest of its inputs
#     seeds      the seeds of the last attempt, until the step passes
#     part-*     the parts of the step that have passed, until the step passes or is named
# shellcheck disable=SC2034,SC2154 # The variables are shared with these files.
records=$built/before-release
step_runner=resume_step
declare -A inputs stamps

digest() { local sum && sum=$(sha256sum) && echo "${sum::32}"; }
programs_digest() { cat "$HASTMON_BIN"/hastmon{,ctl} | digest; }

# Personal lists of ignored files do not count, because a build reads such files too.
tree=(--cached --others --exclude-per-directory=.gitignore)

files_of() { # STEP
    local unread=()
    unread_by "$1"
    git ls-files -z "${tree[@]}" -- . "${unread[@]/#/:(exclude)}" | LC_ALL=C sort -zu | while IFS= read -r -d '' file; do
        [ ! -f "$file" ] || printf '%s\0' "$file"
    done
}

# The programs contain the commit, so every commit changes them. Their sources, the compiler and the settings stand for them.
inputs_of() { # STEP
    { echo "$settings" && files_of "$1" | xargs -0 sh -c 'stat -L -c %a -- "$@" && sha256sum -- "$@"' sh; } | digest
}

# Unlike the content, the time of the last change also shows an edit that was undone.
stamp_of() { files_of "$1" | xargs -0 stat -L -c '%n %i %z' -- | digest; }
is_unchanged() { [ "$(stamp_of "$1")" = "${stamps[$1]}" ] && [ "$(programs_digest)" = "$programs" ]; }

# Call this before the package is built, so that an edit during the build is noticed.
open_records() { # STEP...
    local step config
    mkdir -p "$records"
    exec 9>"$records/lock"
    flock -n 9 || { echo "Another release check is using $records. Wait for it, or end it." >&2 && exit 75; }
    settings=$(rustc -vV)
    settings+=$(env -0 | grep -zE '^(HASTMON_|PROPTEST_|NEXTEST_|CARGO_|RUST|CC[=_]|CFLAGS|SANITIZER=)' |
        grep -zvE '^(PROPTEST_RNG_SEED|HASTMON_TEST_SEED)=' | LC_ALL=C sort -z | digest)
    for config in "${CARGO_HOME:-$HOME/.cargo}"/config{,.toml}; do [ ! -f "$config" ] || settings+=$(digest <"$config"); done
    for step; do
        mkdir -p "$records/$step"
        stamps[$step]=$(stamp_of "$step")
        inputs[$step]=$(inputs_of "$step")
    done
}

has_passed() { # STEP
    local recorded_inputs recorded_seeds seed
    [ -f "$records/$1/passed" ] && read -r recorded_inputs recorded_seeds <"$records/$1/passed" || return 1
    [ "$recorded_inputs" = "${inputs[$1]}" ] || return 1
    for seed in $given_seeds; do [[ " $recorded_seeds " == *" $seed "* ]] || return 1; done
}

# Adds a line to the summary of the current step. If the step passes, later summaries repeat it.
note() { echo "$*" | tee -a "$notes"; }

# Writes to the summary at once, because two lists of steps share it.
summarize() { # SECONDS HEADLINE DETAILS
    local text
    text="$(clock "$1") min  $2${3:+$'\n'$3}"
    cat <<<"${text//$'\n'/$'\n'              }" >>"$results/summary"
}

# A step that has not passed keeps its seeds, also after a fix. Only the environment can replace them.
choose_seeds() { # FILE
    local kept=''
    [ ! -s "$1" ] || kept=$(<"$1")
    # shellcheck disable=SC2086,SC2163 # Lists of assignments.
    export $drawn_seeds $kept $given_seeds
    [[ -z $kept || $kept == "$(seeds)" ]] || note "the last attempt did not pass, and its seeds were replaced: $kept"
    seeds >"$1"
}
drawn_seeds=$(seeds)

resume_step() { # STEP
    local at=$records/$1 notes=$results/$1.notes began=$SECONDS attempt code earlier
    if [[ " $forced " == *" $1 "* ]]; then
        rm -f "$at"/part-*
    elif has_passed "$1"; then
        summarize 0 "$1: skipped" "$(tail -n +2 "$at/passed")"
        return
    fi
    rm -f "$at/passed" && : >"$notes" && choose_seeds "$at/seeds" || exit
    attempt="$(date '+%F %T') with $(seeds)"
    # This line remains if the check is killed.
    echo "${inputs[$1]} interrupted $attempt" >>"$at/attempts" || exit
    # A host that a step leaves running must not keep the lock.
    run_step "$1" 9>&-
    code=$?
    if [ $code != 0 ]; then
        sed -i '$s/ interrupted / failed /' "$at/attempts"
        sed -n "s/^did not pass: /${inputs[$1]}   &/p" "$notes" >>"$at/attempts"
        summarize $((SECONDS - began)) "$1: FAILED" "$(seeds && cat "$notes")"
        return
    fi
    sed -i '$d' "$at/attempts"
    if ! is_unchanged "$1"; then
        summarize $((SECONDS - began)) "$1: FAILED" "its tests passed, but its files or the programs changed during the check; run the check again"
        return
    fi
    earlier=$(sed -n "s/^${inputs[$1]} /  /p" "$at/attempts")
    [ -z "$earlier" ] || note "PASSED ONLY WHEN REPEATED. Earlier attempts with the same inputs:"$'\n'"$earlier"
    {
        echo "${inputs[$1]} $(seeds)"
        echo "passed $attempt"
        echo "tested $("$HASTMON_BIN/hastmon" --version), programs $programs"
        cat "$notes"
    } >"$at/new" && mv "$at/new" "$at/passed" && rm -f "$at/seeds" "$at"/part-*
    summarize $((SECONDS - began)) "$1" "$(cat "$notes")"
}

# The result must hold for the files as they are at the end, and a list of steps may have been killed.
check_records() { # STEP...
    local step
    for step; do
        if grep -q " $step: FAILED\$" "$results/summary"; then continue; fi
        if ! has_passed "$step"; then
            summarize 0 "$step: FAILED" "it has not finished; run the check again"
        elif [ "$(inputs_of "$step")" != "${inputs[$step]}" ]; then
            summarize 0 "$step: FAILED" "its files have changed since it passed; run the check again"
        fi
    done
}
