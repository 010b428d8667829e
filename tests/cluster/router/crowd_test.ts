import { assertEquals } from "@std/assert";
import { forEachInParallel, numbersBetween, present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { valueOn } from "../../kits/postgres/fault_test_kit.ts";
import { connectPostgres, type WireConnection, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, post } from "../../kits/postgres/scenario_kit.ts";

const SESSIONS = 60;
const COUNT_IDLE_BACKENDS = "select count(*) from pg_stat_activity where application_name like 'resting%'";

Deno.test("many idle sessions release their backends before a switchover, and keep their state (R36)", async () => {
  const flags = { ...LONG_TIMEOUT_FLAGS, "router-quiet-timeout": "20s" };
  await withPgCluster({ flags }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    using stack = new DisposableStack();
    const connect = async (): Promise<WireConnection> =>
      stack.use(await connectPostgres({ address: present(cluster.routers()[0], "a router") }));

    // Each session gets a state of its own: a setting and a prepared statement.
    const sessions: WireConnection[] = [];
    for (const number of numbersBetween(0, SESSIONS)) {
      const session = await connect();
      await session.query(`set application_name = 'resting ${number}'`);
      await session.query(`prepare own as select ${number}`);
      sessions.push(session);
    }
    const assertState = async (session: WireConnection): Promise<void> => {
      const number = String(sessions.indexOf(session));
      assertEquals((await session.query("execute own")).rows, [[number]]);
      assertEquals((await session.query("show application_name")).rows, [[`resting ${number}`]]);
    };

    // The switchover waits for this transaction.
    const working = await connect();
    await working.query("begin; insert into ledger values (1, 1)");

    const switching = post(primary, "/v1/switchover", {});
    await until(async () => await valueOn(primary, COUNT_IDLE_BACKENDS) === "0" || null, {
      what: "the idle sessions' backends have exited",
    });

    // An idle session still works while the switchover is pending.
    await assertState(present(sessions[0], "a session that wakes up"));
    assertEquals((await cluster.untilWritable()).epoch, epoch);

    await working.query("commit");
    await switching;

    await cluster.untilWritable(epoch);
    await forEachInParallel(sessions, 8, assertState);
  });
});
