// The errors that the tests of pgraft's SQL functions expect, and helpers that read a statement's outcome.

import { assertEquals } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import type { PgNode } from "../../kits/postgres/mod.ts";
import { sqlValue, trySql } from "../../kits/postgres/sql_kit.ts";

/** PostgreSQL's error codes, and one of pgraft's own. */
export const SQLSTATE = {
  unableToConnect: "08001",
  connectionFailure: "08006",
  featureNotSupported: "0A000",
  nullValueNotAllowed: "22004",
  characterNotInRepertoire: "22021",
  invalidParameterValue: "22023",
  untranslatableCharacter: "22P05",
  passwordRequired: "2F003",
  statementCompletionUnknown: "40003",
  insufficientPrivilege: "42501",
  duplicateObject: "42710",
  programLimitExceeded: "54000",
  objectNotInPrerequisiteState: "55000",
  cantChangeRuntimeParam: "55P02",
  queryCanceled: "57014",
  adminShutdown: "57P01",
  noDataFound: "P0002",
  /** Raft has no leader or no quorum. */
  noLeader: "RF002",
} as const;

/** Runs a statement, and returns its SQLSTATE, or null if it succeeds. */
export async function sqlStateOf(
  node: PgNode,
  sql: string,
  options: Parameters<typeof trySql>[2] = {},
): Promise<string | null> {
  const outcome = await trySql(node, sql, options);
  return "code" in outcome ? outcome.code : null;
}

/** Repeats a query until its first value is the expected one. */
export function untilSqlValue(node: PgNode, sql: string, expected: string): Promise<void> {
  return until(async () => assertEquals(await sqlValue(node, sql), expected), {
    what: `"${sql}" returns "${expected}" on node ${node.id}`,
  });
}
