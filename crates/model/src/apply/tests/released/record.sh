#!/usr/bin/env bash
# Writes VERSION.histories with the state machine of that release, which it takes from the git history.
# Usage: record.sh VERSION
set -euo pipefail
version=${1:?usage: record.sh VERSION}
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(git -C "$here" rev-parse --show-toplevel)
commit=$(awk -v version="$version" '$1 == version { print $2 }' "$root/tests/upgrade/releases.txt")
: "${commit:?tests/upgrade/releases.txt does not list $version}"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git -C "$root" archive "$commit" | tar -x --touch -C "$work"
cd "$work/crates/model"

# Every command that the release's own tests apply passes through the recorder.
cp "$here/recorder.rs" src/
echo 'mod recorder;' >>src/lib.rs
sed -i 's/pub fn apply(&mut self, stamped/pub fn apply_unrecorded(\&mut self, stamped/' src/state.rs
# Earlier releases have other names for two types.
grep -q 'pub struct StampedCommand' src/command.rs || sed -i 's/StampedCommand/Stamped/g' src/recorder.rs
grep -q 'pub type CommandOutcome' src/outcome.rs || sed -i 's/CommandOutcome/Outcome/g' src/recorder.rs
if [ "$version" = 0.5.0 ]; then
  cp "$here/rollouts.rs" src/apply/tests/
  echo 'mod rollouts;' >>src/apply/tests/mod.rs
  cp "$here/untested_commands.rs" src/
  echo 'mod untested_commands;' >>src/lib.rs
  sed -i 's/^    save(&histories, "HISTORIES");/    histories.push(crate::untested_commands::history());\n&/' src/recorder.rs
fi

export ROLLOUT_HISTORIES=$here/$version-rollouts.histories
export APPLIED_COMMANDS=$work/applied HISTORIES=$here/$version.histories
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target}/recorder
run_tests() { CARGO_INCREMENTAL=0 cargo test --quiet --locked --lib -- --test-threads 2 "$@"; }
run_tests --skip ::properties:: --skip fuzz --skip histories
run_tests the_moves_reach_every_stage
run_tests recorder::write_histories --nocapture
run_tests write_rollout_histories --nocapture
