// Before a switchover, a router (pgraft's proxy) with many sessions saves the state of the idle ones and closes their
// backends, while the clients stay connected. The steps follow one switchover, and run in order.
//
// Rule R36 in docs/internals/rules.md: the router restores such a session by a new login with the client's credentials.

import { assertEquals } from "@std/assert";
import { forEachInParallel, numbersBetween, present } from "../../../base/mod.ts";
import { connectPostgres, type PgCluster, type WireConnection, withPgCluster } from "../../kits/postgres/mod.ts";
import { untilSqlIsTrue } from "../../kits/postgres/router_step_kit.ts";
import { LONG_TIMEOUT_FLAGS, post, runSteps } from "../../kits/postgres/scenario_kit.ts";

/** A router releases backends only if it has 50 sessions or more. */
const IDLE_SESSIONS = 60;
const CHECKS_AT_ONCE = 8;
/** The switchover waits this long for open transactions, which leaves time for the first two steps. */
const FLAGS = { ...LONG_TIMEOUT_FLAGS, "router-quiet-timeout": "20s" };

/** A session whose application_name and prepared statement both contain its number. */
interface NumberedSession {
  readonly number: number;
  readonly connection: WireConnection;
}

function connectToRouter(cluster: PgCluster): Promise<WireConnection> {
  return connectPostgres({ address: present(cluster.routers()[0], "a router") });
}

/** Opens the sessions, which stay open until `stack` is disposed of. */
async function openIdleSessions(cluster: PgCluster, stack: DisposableStack): Promise<NumberedSession[]> {
  const sessions: NumberedSession[] = [];
  for (const number of numbersBetween(0, IDLE_SESSIONS)) {
    const connection = stack.use(await connectToRouter(cluster));
    await connection.query(`set application_name = 'idle ${number}'`);
    await connection.query(`prepare own_number as select ${number}`);
    sessions.push({ number, connection });
  }
  return sessions;
}

async function assertHasOwnState({ number, connection }: NumberedSession): Promise<void> {
  assertEquals((await connection.query("execute own_number")).rows, [[`${number}`]]);
  assertEquals((await connection.query("show application_name")).rows, [[`idle ${number}`]]);
}

Deno.test("a router with many idle sessions", (t) =>
  withPgCluster({ flags: FLAGS }, async (cluster) => {
    // The epoch grows with each change of primary. `untilWritable(epoch)` waits for the primary of a later one.
    const { primary, epoch } = await cluster.settled();
    using stack = new DisposableStack();
    const idleSessions = await openIdleSessions(cluster, stack);

    // The switchover stays pending until this transaction commits. Every test cluster has the table `ledger`.
    using blocker = await connectToRouter(cluster);
    await blocker.query("begin; insert into ledger values (1, 1)");
    const switchover = post(primary, "/v1/switchover", {});

    await runSteps(t, cluster, [
      ["releases their backends while a switchover is pending", async () => {
        await untilSqlIsTrue(primary, "select count(*) = 0 from pg_stat_activity where application_name like 'idle %'");
      }],

      ["restores a session on the old primary if its client wakes up before the switchover", async () => {
        await assertHasOwnState(present(idleSessions[0], "an idle session"));

        // The primary has not changed yet.
        assertEquals((await cluster.untilWritable()).epoch, epoch);
      }],

      ["restores every session on the new primary", async () => {
        await blocker.query("commit");
        await switchover;
        await cluster.untilWritable(epoch);

        await forEachInParallel(idleSessions, CHECKS_AT_ONCE, assertHasOwnState);
      }],
    ]);
  }));
