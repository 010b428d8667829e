import { assert, assertEquals } from "@std/assert";
import type { DoctorJson } from "../../../server/health/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type PgNode, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS } from "../../kits/postgres/scenario_kit.ts";
import {
  assertSameRows,
  killWithUnsentRow,
  SUBSCRIPTION,
  switchOverTo,
  untilDelivered,
  untilSlotCopied,
  untilTrue,
  withSubscriber,
} from "../../kits/postgres/subscriber_kit.ts";

async function mendsPlainSlot(primary: PgNode): Promise<void> {
  await primary.query("select pg_create_logical_replication_slot('plain', 'pgoutput')", CHANGE_TIMEOUT_MS);
  const { command } = await until(async () => {
    const answer = await primary.agent.client.request("GET", "/v1/doctor");
    if (answer.kind !== "ok") return null;
    return (answer.value as DoctorJson).checks.flatMap(({ findings }) => findings).find(({ text }) =>
      text.includes("plain lacks failover")
    ) ?? null;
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

    const { primary, epoch } = await cluster.opened();
    const standbys = await cluster.standbys();
    await mendsPlainSlot(primary);
    await untilSlotCopied(standbys);
    await killWithUnsentRow(primary, standbys);
    await cluster.opened(epoch);
    // The killed node stays down, and must not stall the subscriber.
    await untilDelivered(subscribed);
    await assertSameRows(subscribed);

    await subscriber.query(`drop subscription ${SUBSCRIPTION}`, CHANGE_TIMEOUT_MS);
    for (const node of standbys) {
      await untilTrue(
        node,
        `select current_setting('hot_standby_feedback') = 'off' and current_setting('synchronized_standby_slots') = ''
           and not exists (select from pg_replication_slots where failover)`,
      );
    }
  }));
