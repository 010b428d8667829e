import { assert, assertEquals } from "@std/assert";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";

Deno.test("a healthy start, switchover and stop log no warning", () =>
  withPgCluster({}, async (cluster) => {
    const { primary, epoch } = await cluster.settled();

    okValue(await post(primary, "/v1/switchover", {}));
    await cluster.untilWritable(epoch);
    await cluster.settled();
    await Promise.all(cluster.nodes.map(({ agent }) => agent.terminate()));

    // A log line begins with its time and its level.
    const lines = cluster.nodes.flatMap(({ agent }) => agent.output().split("\n"));
    const linesByLevel = Map.groupBy(lines, (line) => line.split(" ")[1]);
    assert(linesByLevel.has("INFO"));
    assertEquals([...linesByLevel.get("WARNING") ?? [], ...linesByLevel.get("ERROR") ?? []], []);
  }));

Deno.test("a checkpointer that applies synchronous_standby_names late causes no warning (T8)", () =>
  withPgCluster({ size: 2 }, async (cluster) => {
    const { primary } = await cluster.settled();
    const valueOf = async (sql: string): Promise<unknown> => (await primary.queryLocally(sql)).rows[0]?.[0];

    await runCtl(cluster, "config set synchronous_mode=off --yes");
    await until(async () => await valueOf("show synchronous_standby_names") === "" || null, {
      what: "the list is empty",
    });
    await valueOf("checkpoint; checkpoint");

    // Commits wait for standbys only once the checkpointer has seen the setting. The agent verifies that with test
    // commits, whose sessions it terminates.
    const checkpointer = Number(await valueOf("select pid from pg_stat_activity where backend_type = 'checkpointer'"));
    const countTestCommits = (): number => primary.serverLog().split("FATAL:  terminating connection").length;
    const before = countTestCommits();

    Deno.kill(checkpointer, "SIGSTOP");
    await Promise.all([
      runCtl(cluster, "config set synchronous_mode=quorum"),
      until(() => countTestCommits() > before || null, { what: "a test commit has not waited" })
        .finally(() => Deno.kill(checkpointer, "SIGCONT")),
    ]);

    await cluster.settled();
    assertEquals(primary.agent.output().match(/.*code=operation_failed.*/g), null);
  }));
