import { present } from "../../../base/mod.ts";
import type { PgBug, PlantedBug } from "./patch.ts";
import { PG_BUGS } from "./pg.ts";

/** Bugs that the simulator must catch too. */
const SHARED = [
  "unsealed_counted",
  "newest_rule_only",
  "position_by_lsn_alone",
  "lowest_wins",
  "who_left_lets_go_on",
  "crashed_primary_wins_alone",
  "damage_unnoticed",
  "lost_wal_rewound",
].map((name) => ({ ...present(PG_BUGS.find((bug) => bug.name === `pg_${name}`), name), name }));

const OWN: readonly Omit<PgBug, "seeds">[] = [
  {
    name: "one_seal_too_few",
    wrong: "A rule is covered although k of its standbys are unsealed.",
    standsFor: "R2",
    edits: [{
      file: "pg/cluster/rules.ts",
      old: "unsealed.length < rule.required",
      new: "unsealed.length <= rule.required",
    }],
  },
  {
    name: "clone_covers",
    wrong: "A clone counts as the copy that it replaced.",
    standsFor: "R3",
    edits: [{ file: "pg/cluster/identifiers.ts", old: " && a.incarnation === b.incarnation", new: "" }],
  },
  {
    name: "rules_never_mix",
    wrong: "A grant ignores that walsenders reload one by one.",
    standsFor: "R18",
    edits: [{
      file: "pg/cluster/rules.ts",
      old: "newest && changing.length > 1",
      new: "newest && changing.length > 99",
    }],
  },
  {
    name: "change_in_one_step",
    wrong: "A new rule retires the old one at once.",
    standsFor: "R18",
    edits: [{ file: "pg/cluster/apply/sync_rules.ts", old: "[...state.rules, { number,", new: "[{ number," }],
  },
  {
    name: "old_barrier_retires",
    wrong: "The barrier of an earlier rule counts for the newest.",
    standsFor: "R18",
    edits: [{ file: "pg/cluster/apply/sync_rules.ts", old: "newestRule(state)?.number !== rule", new: "rule < 0" }],
  },
  {
    name: "grant_retires",
    wrong: "A grant retires the old rules before its barrier.",
    standsFor: "R20",
    edits: [{ file: "pg/cluster/apply/grant.ts", old: "[...state.rules, { number,", new: "[{ number," }],
  },
  {
    name: "fork_proves_nothing",
    wrong: "A primary with less WAL than an earlier winner had from it is trusted.",
    standsFor: "R38",
    edits: [{ file: "pg/policy/lost_wal.ts", old: ", ...forks", new: "" }],
  },
];

/** Bugs that the exhaustive search must find. */
export const SEARCH_BUGS: readonly PlantedBug[] = [...SHARED, ...OWN].map(({ name, wrong, standsFor, edits }) => ({
  name: `search_${name}`,
  wrong,
  standsFor,
  edits,
  simulator: "search",
  seeds: 0,
}));
