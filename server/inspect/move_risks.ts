import { Buffer } from "node:buffer";
import { type Clock, messageOf } from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import {
  DATABASE_FACTS,
  databaseFactsOf,
  hasUnloggedSequence,
  UNUSED_SEQUENCES,
} from "../router/mod.ts";
import type { JsonOf, MOVE_RISKS_RESPONSE } from "../schemas/mod.ts";

/** What a change of primary would empty, and what keeps all sessions of a database from moving. */
export type MoveRisks = JsonOf<typeof MOVE_RISKS_RESPONSE>;

/** The caller waits four seconds. It can ask again for the databases that are left. */
const TOTAL_MS = 2500;
const QUERY_TIMEOUT_MS = 1000;
const MAX_LISTED = 200;
const DATABASES =
  "select datname as name from pg_catalog.pg_database where datallowconn and not datname operator(pg_catalog.=) 'template1' and datname operator(pg_catalog.>=) $1::pg_catalog.name order by 1";

/** Examines the databases of a primary in the order of their names, beginning at `from`. */
export async function queryMoveRisks(
  instance: Pick<Instance, "open" | "query">,
  clock: Clock,
  from: string,
): Promise<MoveRisks> {
  let next: string | null = null;
  const endMs = clock.nowMs() + TOTAL_MS;
  const unlogged: MoveRisks["unlogged"][number][] = [];
  const obstacles: MoveRisks["obstacles"][number][] = [];
  const unexamined: MoveRisks["unexamined"][number][] = [];
  for (
    const { name: database } of await instance.query<{ name: string }>(
      DATABASES,
      [from],
      { connection: "waits" },
    )
  ) {
    if (database !== from && clock.nowMs() > endMs) {
      next = database;
      break;
    }
    try {
      const facts = await queryFacts(instance, database);
      obstacles.push(
        ...facts.obstacles.map(({ reason, text }) => ({
          database,
          reason,
          text,
        })),
      );
      for (
        const [relation, parts] of Map.groupBy(
          facts.unlogged,
          ({ name }) => name,
        )
      ) {
        const bytes = parts.reduce((sum, one) => sum + one.bytes, 0);
        if (bytes > 0) {
          unlogged.push({
            database,
            relation,
            bytes,
            cache: parts.some(({ isCache }) => isCache),
          });
        }
      }
    } catch (error) {
      unexamined.push({ database, why: messageOf(error) });
    }
  }
  return {
    unlogged: unlogged.toSorted((a, b) => b.bytes - a.bytes).slice(
      0,
      MAX_LISTED,
    ),
    obstacles: obstacles.slice(0, MAX_LISTED),
    unexamined: unexamined.slice(0, MAX_LISTED),
    next,
  };
}

async function queryFacts(
  instance: Pick<Instance, "open">,
  database: string,
): Promise<ReturnType<typeof databaseFactsOf>> {
  const settings = {
    standard_conforming_strings: "on",
    jit: "off",
    lock_timeout: "200ms",
  };
  const connection = await instance.open({
    database,
    settings,
    timeoutMs: QUERY_TIMEOUT_MS,
  });
  try {
    // The router reads texts as bytes.
    const ask = async (text: string): Promise<string[][]> =>
      (await connection.run<Record<string, string | null>>(
        text,
        [],
        QUERY_TIMEOUT_MS,
      ))
        .map((row) =>
          Object.values(row).map((one) =>
            Buffer.from(one ?? "").toString("latin1")
          )
        );
    const rows = await ask(DATABASE_FACTS);
    const more = hasUnloggedSequence(rows)
      ? await ask(UNUSED_SEQUENCES).catch(() => [])
      : [];
    return databaseFactsOf([...rows, ...more]);
  } finally {
    await connection.end();
  }
}
