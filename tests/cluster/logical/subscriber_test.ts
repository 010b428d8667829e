import { assert, assertEquals } from "@std/assert";
import type { DoctorJson } from "../../../server/health/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type PgNode, TEST_PASSWORD, withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS } from "../../kits/postgres/scenario_kit.ts";
import {
  assertSameRows,
  killWithUnsentRow,
  sourceAt,
  SUBSCRIPTION,
  switchOverTo,
  untilDelivered,
  untilSlotCopied,
  untilTrue,
  withSubscriber,
} from "../../kits/postgres/subscriber_kit.ts";

/** Creates a slot without `failover`, and checks that the command which the doctor suggests enables it. */
async function assertDoctorFixesPlainSlot(primary: PgNode): Promise<void> {
  await primary.query("select pg_create_logical_replication_slot('plain', 'pgoutput')", CHANGE_TIMEOUT_MS);
  const { command } = await until(async () => {
    const answer = await primary.agent.client.request("GET", "/v1/doctor");
    if (answer.kind !== "ok") return null;
    const findings = (answer.value as DoctorJson).checks.flatMap((check) => check.findings);
    return findings.find(({ text }) => text.includes("plain does not have failover")) ?? null;
  }, { what: "the doctor names the slot", timeoutMs: CHANGE_TIMEOUT_MS });

  await new Deno.Command("sh", { args: ["-c", command], env: { PGPASSWORD: TEST_PASSWORD } }).output();
  const { rows } = await primary.query(
    "select failover, pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = 'plain'",
    CHANGE_TIMEOUT_MS,
  );
  assertEquals(rows[0]?.[0], "t", command);
}

Deno.test("a subscriber gets exactly the primary's rows through a switchover and a kill (R35)", () =>
  withSubscriber(17, async (subscribed) => {
    const { cluster, subscriber } = subscribed;
    const [target] = await cluster.standbys();
    assert(target);

    await switchOverTo(target);
    await untilDelivered(subscribed);

    const { primary, epoch } = await cluster.untilWritable();
    const standbys = await cluster.standbys();
    await assertDoctorFixesPlainSlot(primary);

    await untilSlotCopied(standbys);
    await killWithUnsentRow(primary, standbys);
    await cluster.untilWritable(epoch);
    // The killed node stays down, and must not stall the subscriber.
    await untilDelivered(subscribed);
    await assertSameRows(subscribed);

    // Without a subscription, the standbys drop the synchronized slots and the settings that they needed.
    await subscriber.query(`drop subscription ${SUBSCRIPTION}`, CHANGE_TIMEOUT_MS);
    for (const node of standbys) {
      await untilTrue(
        node,
        `select current_setting('hot_standby_feedback') = 'off' and current_setting('synchronized_standby_slots') = ''
           and not exists (select from pg_replication_slots where failover)`,
      );
    }
  }));

Deno.test("a subscriber that is busy for longer than failover_timeout keeps its connection", () =>
  withPgCluster(
    { size: 1 },
    (other) =>
      withPgCluster({ size: 1, parameters: { wal_level: "logical" } }, async (cluster) => {
        const [publisher, subscriber] = [cluster.node(1), other.node(1)];
        await publisher.query("create table slow (n int); create publication slow for table slow");

        // The trigger keeps the apply worker busy for 15 s per row.
        await subscriber.query(
          `create table slow (n int);
         create function delay() returns trigger language plpgsql as $$ begin perform pg_sleep(15); return new; end $$;
         create trigger delay before insert on slow for each row execute function delay();
         alter table slow enable replica trigger delay`,
        );
        const source = sourceAt([publisher.port]);
        await subscriber.query(
          `create subscription slow connection '${source}' publication slow with (copy_data = false)`,
          CHANGE_TIMEOUT_MS,
        );

        const walsender = "from pg_stat_replication where application_name = 'slow' and state = 'streaming'";
        await untilTrue(publisher, `select true ${walsender}`);
        const before = await publisher.query(`select pid ${walsender}`);

        await publisher.query("insert into slow values (1)");
        await untilTrue(subscriber, "select true from slow");
        assertEquals((await publisher.query(`select pid ${walsender}`)).rows, before.rows);
      }),
  ));
