// Steps that call every one of pgraft's SQL functions with extreme arguments, or without a Raft leader. They share one
// cluster and run in order.

import { assert, assertEquals } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS, type SqlFunction, type SqlType } from "../../../pg/sql/mod.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { assertFails, leaderAndOther, rowsOf, sqlValue, trySql } from "../../kits/postgres/sql_kit.ts";
import type { Step } from "../../kits/steps.ts";
import { HARMLESS_ARGUMENTS } from "./everywhere.ts";
import { SQLSTATE, sqlStateOf, untilSqlValue } from "./outcomes.ts";

/** Many calls run at once, and some wait for a timeout of their own. */
const LONG_CALL = { timeoutMs: 30_000 };

/** Extreme values, by type. */
const EXTREME_VALUES: Readonly<Record<"empty" | "large", Record<SqlType, string>>> = {
  empty: {
    boolean: "false",
    integer: "0",
    bigint: "0",
    "double precision": "0",
    text: "''",
    jsonb: "'{}'",
    timestamptz: "'epoch'",
  },
  large: {
    boolean: "false",
    integer: "2147483647",
    bigint: "9223372036854775807",
    "double precision": "'infinity'",
    text: "repeat('x', 2000000)",
    jsonb: "'{}'",
    timestamptz: "'infinity'",
  },
};

/** A call's first value, or its SQLSTATE. */
type Outcome = string | null;

const NOT_NULL = SQLSTATE.nullValueNotAllowed;
const INVALID = SQLSTATE.invalidParameterValue;
const TOO_LARGE = SQLSTATE.programLimitExceeded;
const NOT_FOUND = SQLSTATE.noDataFound;
const UNSUPPORTED = SQLSTATE.featureNotSupported;
const WRONG_STATE = SQLSTATE.objectNotInPrerequisiteState;

/** The outcome of every function with arguments, if all of them are NULL, empty or large. */
const EXPECTED: Readonly<Record<string, { null?: Outcome; empty: Outcome; large: Outcome }>> = {
  "pgraft_init(integer, text, integer)": { null: NOT_NULL, empty: INVALID, large: INVALID },
  "pgraft_add_node(integer, text, integer)": { null: NOT_NULL, empty: INVALID, large: INVALID },
  "pgraft_add_node(text, integer)": { null: NOT_NULL, empty: INVALID, large: INVALID },
  "pgraft_remove_node(integer)": { null: NOT_NULL, empty: INVALID, large: INVALID },
  "pgraft_append_log(text)": { null: NOT_NULL, empty: "t", large: TOO_LARGE },
  "pgraft_replicate_entry(text)": { null: NOT_NULL, empty: "t", large: TOO_LARGE },
  // The first argument must be the current term, which is never 0.
  "pgraft_log_append(bigint, text)": { null: NOT_NULL, empty: WRONG_STATE, large: INVALID },
  // The largest integer is a valid log index, but the largest bigint is not.
  "pgraft_read_log(integer)": { null: NOT_NULL, empty: INVALID, large: NOT_FOUND },
  "pgraft_log_get_entry(bigint)": { null: NOT_NULL, empty: INVALID, large: INVALID },
  "pgraft_commit_log(integer)": { null: NOT_NULL, empty: INVALID, large: NOT_FOUND },
  "pgraft_log_commit(bigint)": { null: NOT_NULL, empty: INVALID, large: INVALID },
  "pgraft_log_apply(bigint)": { null: NOT_NULL, empty: INVALID, large: INVALID },
  "pgraft_kv_put(text, text)": { null: "f", empty: "f", large: TOO_LARGE },
  "pgraft_kv_get(text)": { null: null, empty: null, large: null },
  "pgraft_kv_exists(text)": { null: "f", empty: "f", large: "f" },
  "pgraft_kv_delete(text)": { null: "f", empty: "f", large: TOO_LARGE },
  "pgraft_kv_put_local(text, text)": { null: UNSUPPORTED, empty: UNSUPPORTED, large: UNSUPPORTED },
  "pgraft_kv_delete_local(text)": { null: UNSUPPORTED, empty: UNSUPPORTED, large: UNSUPPORTED },
  "pgraft_record_applied_index(bigint)": { null: UNSUPPORTED, empty: UNSUPPORTED, large: UNSUPPORTED },
  "pgraft_set_debug(boolean)": { null: NOT_NULL, empty: "t", large: "t" },
  // NULL would switch over to the best standby, which another step covers.
  "pgraft_switchover(integer)": { empty: INVALID, large: INVALID },
};

/** A function's name with the types of its arguments. */
function signatureOf({ name, arguments: args }: SqlFunction): string {
  return `${name}(${args.map(({ type }) => type).join(", ")})`;
}

/** Returns a call of a function, with a value for each argument's type. */
export function callWith(fn: SqlFunction, valueOf: (type: SqlType) => string): string {
  const values = fn.arguments.map(({ type }) => `${valueOf(type)}::${type}`);
  return `${fn.name}(${values.join(", ")})`;
}

async function outcomeOf(node: PgNode, call: string): Promise<Outcome> {
  const result = await trySql(node, `select * from ${call}`, LONG_CALL);
  return "code" in result ? result.code : result.rows[0]?.[0] ?? null;
}

/** Calls every function that has arguments, on the Raft leader. */
export async function testExtremeArguments(step: Step, cluster: PgCluster): Promise<void> {
  const { leader } = await leaderAndOther(cluster);
  const functions = SQL_FUNCTIONS.filter((fn) => fn.arguments.length > 0);

  await step("an outcome is specified for every function with arguments", () => {
    assertEquals(functions.map(signatureOf).toSorted(), Object.keys(EXPECTED).toSorted());
  });

  for (const kind of ["null", "empty", "large"] as const) {
    await step(`every function returns or fails as specified for ${kind} arguments`, async () => {
      await Promise.all(functions.map(async (fn) => {
        const expected = EXPECTED[signatureOf(fn)]?.[kind];
        if (expected === undefined) return;
        const call = callWith(fn, (type) => kind === "null" ? "null" : EXTREME_VALUES[kind][type]);

        assertEquals(await outcomeOf(leader, call), expected, call);
      }));
    });
  }

  await step("every function with a text argument rejects invalid UTF-8", async () => {
    for (const fn of functions.filter((fn) => fn.arguments.some(({ type }) => type === "text"))) {
      const call = callWith(fn, (type) => type === "text" ? "E'\\xff'" : "null");

      await assertFails(leader, `select * from ${call}`, SQLSTATE.characterNotInRepertoire, LONG_CALL);
    }
  });
}

/** The functions that fail without a leader, by signature or by name. All others succeed. */
const ERRORS_WITHOUT_LEADER: Readonly<Record<string, string>> = {
  pgraft_append_log: SQLSTATE.noLeader,
  pgraft_replicate_entry: SQLSTATE.noLeader,
  pgraft_log_append: SQLSTATE.noLeader,
  pgraft_kv_put: SQLSTATE.noLeader,
  pgraft_kv_delete: SQLSTATE.noLeader,
  pgraft_kv_reset: SQLSTATE.noLeader,
  pgraft_add_node: SQLSTATE.noLeader,
  pgraft_remove_node: SQLSTATE.noLeader,
  pgraft_read_log: SQLSTATE.noLeader,
  pgraft_log_get_entry: SQLSTATE.noLeader,
  pgraft_kv_get: SQLSTATE.noLeader,
  pgraft_kv_exists: SQLSTATE.noLeader,
  pgraft_kv_list_keys: SQLSTATE.noLeader,
  pgraft_log_sync_with_leader: SQLSTATE.noLeader,
  pgraft_switchover: SQLSTATE.noLeader,
  // These fail with a leader too.
  "pgraft_init(integer, text, integer)": WRONG_STATE,
  pgraft_kv_put_local: UNSUPPORTED,
  pgraft_kv_delete_local: UNSUPPORTED,
  pgraft_record_applied_index: UNSUPPORTED,
};

/** Functions that would stop the node, or could take effect after their step. */
const NOT_CALLED_WITHOUT_LEADER: ReadonlySet<string> = new Set(["pgraft_stop", "pgraft_force_election"]);

/** Returns a call whose arguments pass validation. Unless harmless ones are known, they name a node that is absent. */
function wellFormedCallOf(fn: SqlFunction): string {
  if (fn.name in HARMLESS_ARGUMENTS) return `${fn.name}(${HARMLESS_ARGUMENTS[fn.name]})`;
  return callWith(fn, (type) => type === "text" ? "'127.0.0.1:1'" : "9");
}

async function switchFailover(node: PgNode, action: "pause" | "resume"): Promise<void> {
  await until(async () => void okValue(await node.agent.client.request("POST", `/v1/${action}`, {})), { what: action });
}

/** Freezes pgraft on two of the three nodes, with failover paused so that the primary stays. Undoes both at the end. */
export async function testWithoutQuorum(step: Step, cluster: PgCluster): Promise<void> {
  const [node, ...others] = cluster.nodes;
  assert(node);
  await rowsOf((await cluster.settled()).primary, "select 1");
  await switchFailover(node, "pause");
  for (const { agent } of others) agent.freeze();

  try {
    await step("without a quorum, a node reports no leader", async () => {
      await untilSqlValue(node, "select pgraft_get_leader()", "0");
      assertEquals(await sqlValue(node, "select pgraft_is_leader()"), "f");
    });

    await step("without a quorum, a node reports a critical state", async () => {
      assertEquals(await sqlValue(node, "select has_quorum from pgraft_status()"), "f");
      assertEquals(await sqlValue(node, "select pgraft_get_cluster_health()::json ->> 'overall_status'"), "critical");
    });

    await step("without a quorum, only the functions that need one fail", async () => {
      const functions = SQL_FUNCTIONS.filter(({ name }) => !NOT_CALLED_WITHOUT_LEADER.has(name));

      await Promise.all(functions.map(async (fn) => {
        const call = `select * from ${wellFormedCallOf(fn)}`;
        const expected = ERRORS_WITHOUT_LEADER[signatureOf(fn)] ?? ERRORS_WITHOUT_LEADER[fn.name] ?? null;
        assertEquals(await sqlStateOf(node, call, LONG_CALL), expected, call);
      }));
    });

    await step("without a quorum, every view can be read", async () => {
      await Promise.all(SQL_VIEWS.map(({ schema, name }) => rowsOf(node, `select * from ${schema}.${name}`)));
    });
  } finally {
    for (const { agent } of others) agent.thaw();
  }

  await cluster.settled();
  await switchFailover(node, "resume");
}
