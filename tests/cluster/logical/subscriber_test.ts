/**
 * Tests logical replication from a pgraft cluster to another server.
 *
 * `withSubscriber()` starts a three-node publisher to which clients keep writing, and a subscriber whose slot has
 * `failover` set. `untilDelivered()` waits until the subscriber receives a new row. An epoch is the term of one
 * primary: `untilWritable(epoch)` waits for the primary of a later one. The steps of a test share its cluster, and run
 * in order until one fails.
 *
 * Rule R35 in docs/internals/rules.md: a subscriber gets only WAL that is as safe as an acknowledged commit.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import type { DoctorJson } from "../../../server/health/schemas.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { type PgNode, TEST_PASSWORD, withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS } from "../../kits/postgres/scenario_kit.ts";
import {
  assertSameRows,
  killWithUnsentRow,
  type Publisher,
  sourceAt,
  type Subscribed,
  SUBSCRIPTION,
  switchOverTo,
  untilDelivered,
  untilSlotCopied,
  untilTrue,
  withSubscriber,
} from "../../kits/postgres/subscriber_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";

const PUBLISHERS: readonly Publisher[] = [
  // The first version of PostgreSQL that synchronizes logical slots to standbys.
  { major: 17, walLevel: "logical" },
  // The first that turns logical decoding on when a slot is created.
  { major: 19, walLevel: "replica" },
];
/** Longer than the default `failover_timeout` of 10 s, after which pgraft considers a silent peer lost. */
const BUSY_SECONDS = 15;

/** Waits until the health doctor has a finding that contains `text`, and returns the shell command that it suggests. */
function untilDoctorSuggests(node: PgNode, text: string): Promise<string> {
  return until(async () => {
    const { checks } = okValue(await node.agent.client.request("GET", "/v1/doctor")) as DoctorJson;
    const finding = checks.flatMap((check) => check.findings).find((finding) => finding.text.includes(text));
    return finding?.command ?? null;
  }, { what: "the doctor names the slot", timeoutMs: CHANGE_TIMEOUT_MS });
}

for (const publisher of PUBLISHERS) {
  Deno.test(`with a logical subscriber of PostgreSQL ${publisher.major} at wal_level = ${publisher.walLevel}`, (t) =>
    withSubscriber(publisher, (subscribed) => runSubscriberSteps(t, subscribed)));
}

async function runSubscriberSteps(t: Deno.TestContext, subscribed: Subscribed): Promise<void> {
  const { cluster, subscriber } = subscribed;
  const step = orderedSteps(t);

  await step("rows are delivered after a switchover", async () => {
    const target = present((await cluster.standbys())[0], "a standby");

    await switchOverTo(target);

    await untilDelivered(subscribed);
  });

  const { primary, epoch } = await cluster.untilWritable();
  const standbys = await cluster.standbys();

  await step("the command that the doctor suggests sets failover on a slot that lacks it", async () => {
    await primary.query("select pg_create_logical_replication_slot('plain', 'pgoutput')", CHANGE_TIMEOUT_MS);
    // The slot was created without the `failover` argument, which defaults to false.
    const command = await untilDoctorSuggests(primary, "plain does not have failover");

    await new Deno.Command("sh", { args: ["-c", command], env: { PGPASSWORD: TEST_PASSWORD } }).output();

    // The query also drops the slot, which has no consumer.
    const { rows } = await primary.query(
      "select failover, pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = 'plain'",
      CHANGE_TIMEOUT_MS,
    );
    const failover = rows[0]?.[0];
    assertEquals(failover, "t", command);
  });

  await step("rows are delivered after a failover, although the old primary stays down", async () => {
    await untilSlotCopied(standbys);

    // The primary dies with a row that no standby has. The next step fails if the subscriber got it.
    await killWithUnsentRow(primary, standbys);
    await cluster.untilWritable(epoch);

    await untilDelivered(subscribed);
  });

  await step("the subscriber has exactly the new primary's rows", () => assertSameRows(subscribed));

  await step("dropping the subscription undoes slot synchronization on the surviving nodes", async () => {
    await subscriber.query(`drop subscription ${SUBSCRIPTION}`, CHANGE_TIMEOUT_MS);

    // PostgreSQL 19 may leave an invalidated copy of the slot, which a standby cannot drop.
    for (const node of standbys) {
      await untilTrue(
        node,
        `select current_setting('hot_standby_feedback') = 'off' and current_setting('synchronized_standby_slots') = ''
           and not exists (select from pg_replication_slots
             where failover and invalidation_reason is distinct from 'wal_level_insufficient')`,
      );
    }
  });
}

/** Runs a function with two separate single-node clusters. */
function withPublisherAndSubscriber(run: (publisher: PgNode, subscriber: PgNode) => Promise<void>): Promise<void> {
  const publishing = { size: 1, parameters: { wal_level: "logical" } };
  return withPgCluster(
    { size: 1 },
    (target) => withPgCluster(publishing, (source) => run(source.node(1), target.node(1))),
  );
}

/** Replicates the table `slow`, with a trigger that keeps the apply worker busy for each row. */
async function subscribeToSlowTable(publisher: PgNode, subscriber: PgNode): Promise<void> {
  await publisher.query("create table slow (n int); create publication slow for table slow");
  await subscriber.query(
    `create table slow (n int);
     create function delay() returns trigger language plpgsql
       as $$ begin perform pg_sleep(${BUSY_SECONDS}); return new; end $$;
     create trigger delay before insert on slow for each row execute function delay();
     alter table slow enable replica trigger delay`,
  );
  await subscriber.query(
    `create subscription slow connection '${sourceAt([publisher.port])}' publication slow with (copy_data = false)`,
    CHANGE_TIMEOUT_MS,
  );
}

Deno.test("a subscriber that is busy for longer than failover_timeout keeps its connection", () =>
  withPublisherAndSubscriber(async (publisher, subscriber) => {
    await subscribeToSlowTable(publisher, subscriber);
    const fromWalsender = "from pg_stat_replication where application_name = 'slow' and state = 'streaming'";
    await untilTrue(publisher, `select true ${fromWalsender}`);
    const pidBefore = await publisher.query(`select pid ${fromWalsender}`);

    // The row shows on the subscriber only after its trigger has slept for `BUSY_SECONDS`.
    await publisher.query("insert into slow values (1)");
    await untilTrue(subscriber, "select true from slow");

    const pidAfter = await publisher.query(`select pid ${fromWalsender}`);
    // A new connection would have a new WAL sender process.
    assertEquals(pidAfter.rows, pidBefore.rows);
  }));
