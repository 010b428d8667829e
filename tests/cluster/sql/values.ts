// Steps that call every SQL function with extreme arguments, without privileges, or without a Raft leader.

import { assertEquals } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS, type SqlFunction, type SqlType } from "../../../pg/sql/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { leaderAndOther, trySql } from "../../kits/postgres/sql_kit.ts";

const CHARACTER_NOT_IN_REPERTOIRE = "22021";
const INSUFFICIENT_PRIVILEGE = "42501";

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

/** The result of a call: a value, `∅` for NULL, or an SQLSTATE. */
type Expected = string;
/** The results for NULL, empty and largest arguments. Null skips the case. */
type Row = readonly [onNull: Expected | null, onEmpty: Expected, onLarge: Expected];

/** The expected results on the leader, for every function with arguments. */
const EXPECTED: Readonly<Record<string, Row>> = {
  "pgraft_init(integer, text, integer)": ["22004", "22023", "22023"],
  "pgraft_add_node(integer, text, integer)": ["22004", "22023", "22023"],
  "pgraft_add_node(text, integer)": ["22004", "22023", "22023"],
  "pgraft_remove_node(integer)": ["22004", "22023", "22023"],
  "pgraft_append_log(text)": ["22004", "t", "54000"],
  "pgraft_replicate_entry(text)": ["22004", "t", "54000"],
  "pgraft_log_append(bigint, text)": ["22004", "55000", "22023"],
  "pgraft_read_log(integer)": ["22004", "22023", "P0002"],
  "pgraft_log_get_entry(bigint)": ["22004", "22023", "22023"],
  "pgraft_commit_log(integer)": ["22004", "22023", "P0002"],
  "pgraft_log_commit(bigint)": ["22004", "22023", "22023"],
  "pgraft_log_apply(bigint)": ["22004", "22023", "22023"],
  "pgraft_kv_put(text, text)": ["f", "f", "54000"],
  "pgraft_kv_get(text)": ["∅", "∅", "∅"],
  "pgraft_kv_exists(text)": ["f", "f", "f"],
  "pgraft_kv_delete(text)": ["f", "f", "54000"],
  "pgraft_kv_put_local(text, text)": ["0A000", "0A000", "0A000"],
  "pgraft_kv_delete_local(text)": ["0A000", "0A000", "0A000"],
  "pgraft_record_applied_index(bigint)": ["0A000", "0A000", "0A000"],
  "pgraft_set_debug(boolean)": ["22004", "t", "t"],
  // NULL would switch over to the best standby, which another test covers.
  "pgraft_switchover(integer)": [null, "22023", "22023"],
};

/** A function's name with the types of its arguments. */
export function signature({ name, arguments: args }: SqlFunction): string {
  return `${name}(${args.map(({ type }) => type).join(", ")})`;
}

function callWith(row: SqlFunction, valueOf: (type: SqlType) => string): string {
  const values = row.arguments.map(({ type }) => `${valueOf(type)}::${type}`);
  return `select * from ${row.name}(${values.join(", ")})`;
}

/** A call of a function with NULL for every argument. */
export function callWithNulls(row: SqlFunction): string {
  return callWith(row, () => "null");
}

/** A call of a function with plausible arguments. */
export function callWithSome(row: SqlFunction): string {
  return callWith(row, (type) => type === "text" ? "'127.0.0.1:1'" : "9");
}

/** Runs a call and returns its result as an {@linkcode Expected}. */
export async function outcomeOf(node: PgNode, sql: string): Promise<Expected> {
  const outcome = await trySql(node, sql, { timeoutMs: 30_000 });
  if ("code" in outcome) return outcome.code;
  return outcome.rows[0]?.[0] ?? "∅";
}

/** Calls every function that has arguments with NULL, extreme and invalid values. */
export async function takesAnyValue(cluster: PgCluster): Promise<void> {
  const { leader } = await leaderAndOther(cluster);
  const rows = SQL_FUNCTIONS.filter(({ arguments: args }) => args.length > 0);
  assertEquals(rows.map(signature).toSorted(), Object.keys(EXPECTED).toSorted());

  const outcomes = await Promise.all(rows.map(async (row) => {
    const [onNull] = EXPECTED[signature(row)] ?? [null];
    return [
      signature(row),
      [
        onNull === null ? null : await outcomeOf(leader, callWithNulls(row)),
        await outcomeOf(leader, callWith(row, (type) => EXTREME_VALUES.empty[type])),
        await outcomeOf(leader, callWith(row, (type) => EXTREME_VALUES.large[type])),
      ],
    ];
  }));
  assertEquals<unknown>(Object.fromEntries(outcomes), EXPECTED);

  // A byte that is not valid UTF-8.
  for (const row of rows) {
    if (!row.arguments.some(({ type }) => type === "text")) continue;
    const call = callWith(row, (type) => type === "text" ? "E'\\xff'" : "null");
    assertEquals([row.name, await outcomeOf(leader, call)], [row.name, CHARACTER_NOT_IN_REPERTOIRE]);
  }
}

/**
 * Checks that an unprivileged role is denied everything, and a monitor all admin access, even with invalid arguments.
 */
export async function refusesUnprivilegedRoles(node: PgNode): Promise<void> {
  for (const row of SQL_FUNCTIONS) {
    for (const schema of ["pgraft", "public"]) {
      const call = callWithNulls(row).replace(row.name, `${schema}.${row.name}`);
      const roles = row.access === "admin" ? ["nobody", "watcher"] : ["nobody"];
      for (const role of roles) {
        const outcome = await trySql(node, call, { role });
        const code = "code" in outcome ? outcome.code : "";
        assertEquals([role, call, code], [role, call, INSUFFICIENT_PRIVILEGE]);
      }
    }
  }

  for (const { schema, name, access } of SQL_VIEWS) {
    const roles = access === "admin" ? ["nobody", "watcher"] : ["nobody"];
    for (const role of roles) {
      const outcome = await trySql(node, `select * from ${schema}.${name}`, { role });
      const code = "code" in outcome ? outcome.code : "";
      assertEquals([role, name, code], [role, name, INSUFFICIENT_PRIVILEGE]);
    }
  }
}

/** The SQLSTATEs of the functions that fail without a leader. */
const LEADERLESS: Readonly<Record<string, string>> = {
  "pgraft_init(integer, text, integer)": "55000",
  pgraft_append_log: "RF002",
  pgraft_replicate_entry: "RF002",
  pgraft_log_append: "RF002",
  pgraft_kv_put: "RF002",
  pgraft_kv_delete: "RF002",
  pgraft_kv_reset: "RF002",
  pgraft_add_node: "RF002",
  pgraft_remove_node: "RF002",
  pgraft_read_log: "RF002",
  pgraft_log_get_entry: "RF002",
  pgraft_kv_get: "RF002",
  pgraft_kv_exists: "RF002",
  pgraft_kv_list_keys: "RF002",
  pgraft_log_sync_with_leader: "RF002",
  pgraft_switchover: "RF002",
  pgraft_force_election: "RF002",
  pgraft_kv_put_local: "0A000",
  pgraft_kv_delete_local: "0A000",
  pgraft_record_applied_index: "0A000",
};

/**
 * Checks every function and view on a node that knows no leader.
 *
 * @param callOf Returns a valid call of a function, or null to skip it.
 */
export async function answersWithoutLeader(node: PgNode, callOf: (row: SqlFunction) => string | null): Promise<void> {
  const outcomes = await Promise.all(SQL_FUNCTIONS.map(async (row) => {
    const call = callOf(row);
    if (call === null) return null;
    const outcome = await trySql(node, call, { timeoutMs: 30_000 });
    return [signature(row), "code" in outcome ? outcome.code : ""];
  }));

  const tried = outcomes.filter((outcome) => outcome !== null);
  assertEquals(
    tried,
    tried.map(([name = ""]) => [name, LEADERLESS[name] ?? LEADERLESS[name.slice(0, name.indexOf("("))] ?? ""]),
  );

  const views = await Promise.all(SQL_VIEWS.map(async ({ schema, name }) => {
    const outcome = await trySql(node, `select * from ${schema}.${name}`);
    return [name, "code" in outcome ? outcome.code : ""];
  }));
  assertEquals(views, SQL_VIEWS.map(({ name }) => [name, ""]));
}
