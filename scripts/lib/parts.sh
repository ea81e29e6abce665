# shellcheck shell=bash
# The parts of scripts/test --all. Each is a set of tests in nextest's notation, or a function part_NAME.

PARTS=(lint quick releases clients sample crates simulation recovery partition apps black-box packages latest)
# The exit status of a part that this machine can't run.
SKIPPED=77

# The debug build is too slow for the load of these tests, or is not the program that they are about.
NEEDS_RELEASE='binary(black_box) & (
  test(/^(clients::(the_middleware|receipts::(payments|handlers|writes))|hostile_bodies|neighbours|outages::.*under_load|proxies::.*survives_killed|released)/)
  | test(/flood|a_thousand|hundreds|killing_or_freezing|a_coordinator_killed|the_benchmarks/)
) - default()'

# These black-box tests take over half a minute each, which .ci/run has no time for.
SLOW='test(/^(clients::(bills|scenarios|packages::the_client_for|receipts::every)|docs::the_(examples|first|other)|openapi)/)
  | test(/^(console::(operator_(finds|creates)|only|overrides|the_audit)|languages::(a_gate|generated))/)
  | test(/^(damage::(a_damaged_table|a_wrong_bit|recover_takes)|gate_clients::the_(export|official_sdks_of_providers))/)
  | test(/^healing::a_node_heals_itself_whether|^pages::(deliveries::each_button|browser::every_live_page)/)
  | test(/^clients::receipts::(a_receipt_in_go|the_recipes|python_receipt|an_event_in_python)/)
  | test(/model::|configuration::outages|a_month_is_closed|with_the_app_down|the_space_of_expired|needs_only_the_keyboard/)
  | test(/a_job_sends_all|responses_outlast_75|paid_api_guide_settles|all_nodes_ten_times|restore_obeys_its_rate_limit|a_node_that_is_given_more/)'

# A test belongs to the first part in PARTS whose set has it, so each test runs exactly once.
declare -A TESTS=(
  # .config/nextest.toml has this set.
  [quick]='default()'
  [releases]='binary(black_box) & test(/^(interfaces|upgrades)::/)'
  [clients]='binary(black_box) & test(/^clients::(the_client_for|the_fakes|conformance|go|rust)/)'
  [sample]="binary(black_box) - ($NEEDS_RELEASE) - ($SLOW)"
  [simulation]='binary(simulation)'
  [recovery]='binary(partition) & test(the_times_of_g10)'
  [partition]='binary(partition)'
  [apps]='test(/^(clients|docs|gate_clients|languages|openapi|proxies)::/)'
  [black-box]='all()'
)

part_lint() {
  scripts/lint-clients
  scripts/lint
}

# In a build of the whole workspace, a crate can use a feature of a library that only another crate has asked for.
part_crates() {
  local crates crate
  crates=$(cargo tree --locked --workspace --depth 0 --prefix none | cut -d ' ' -f 1)
  for crate in $crates; do in_build debug cargo check --locked --all-targets --package "$crate"; done
}

part_packages() {
  [ "$(id -u)" -eq 0 ] || { skip packages "only root can install them"; return "$SKIPPED"; }
  scripts/package test
}

# Users get the newest release of each library, whatever tests/sdk pins.
part_latest() {
  scripts/setup latest
  ONCEWARD_SDK_PYTHON="$LATEST/python/bin/python" ONCEWARD_SDK_JAVASCRIPT="$LATEST/javascript" run_tests \
    "test(/^clients::(the_client_for_(python|javascript)|conformance|receipts)/) - ($NEEDS_RELEASE)"
}

# tests_of PART: prints its set, without those of earlier parts.
tests_of() {
  local earlier set="(${TESTS[$1]})"
  for earlier in "${PARTS[@]}"; do
    [ "$earlier" != "$1" ] || break
    set+=" - (${TESTS[$earlier]:-none()})"
  done
  say "$set"
}

run_part() {
  case $1 in
    lint | crates | packages | latest) "part_$1" ;;
    apps | black-box) BUILD=release run_tests "$(tests_of "$1")" ;;
    *) run_tests "$(tests_of "$1")" ;;
  esac
}
