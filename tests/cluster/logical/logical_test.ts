/**
 * Tests logical replication through many changes of the primary, cycling through the kinds of change below.
 *
 * @module
 */
import { assert } from "@std/assert";
import { parseLsn } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { walEndOf } from "../../kits/postgres/fault_test_kit.ts";
import type { PgCluster, PgNode, PrimaryEpoch } from "../../kits/postgres/mod.ts";
import {
  assertSameRows,
  killWithUnsentRow,
  sourceAt,
  type Subscribed,
  SUBSCRIPTION,
  switchOverTo,
  untilDelivered,
  untilSlotCopied,
  withSubscriber,
} from "../../kits/postgres/subscriber_kit.ts";

const CHANGES = Number(Deno.env.get("LOGICAL_CHANGES") ?? 100);
const MAJOR = Number(Deno.env.get("LOGICAL_MAJOR") ?? 18);

interface Round extends Subscribed, PrimaryEpoch {
  readonly standbys: readonly PgNode[];
  /** The standby that this round switches over to, or kills. */
  readonly chosen: PgNode;
  /** Waits until the next primary is open and the subscriber reads from it. */
  untilReplaced(): Promise<void>;
}

/** A standby first streams the end of the old timeline. It then stops briefly, and a switchover to it is refused. */
async function untilOnNewTimeline(cluster: PgCluster, standby: PgNode): Promise<void> {
  const { primary } = await cluster.settled();
  const primaryLsn = await walEndOf(primary);
  await until(async () => {
    const member = (await cluster.view()).members.find(({ id }) => id === standby.id);
    const standbyLsn = parseLsn(member?.lsn ?? "") ?? 0;
    return standbyLsn >= primaryLsn || null;
  }, { what: `node ${standby.id} has WAL of the new timeline` });
}

/** Each kind leaves all nodes running. A failover does not wait for slot synchronization, so the faults do. */
const CHANGE_KINDS: readonly (readonly [string, (round: Round) => Promise<void>])[] = [
  ["a switchover", async ({ chosen, untilReplaced }) => {
    await switchOverTo(chosen);
    await untilReplaced();
  }],
  [
    "a switchover and back",
    async ({ cluster, primary, chosen, untilReplaced }) => {
      await switchOverTo(chosen);
      await untilOnNewTimeline(cluster, primary);
      await cluster.settled();
      await switchOverTo(primary);
      await untilReplaced();
    },
  ],
  ["a killed node", async ({ primary, standbys, untilReplaced }) => {
    await untilSlotCopied(standbys);
    await primary.kill();
    await untilReplaced();
    primary.restart();
  }],
  ["a killed postmaster", async ({ primary, standbys, untilReplaced }) => {
    await untilSlotCopied(standbys);
    primary.killPostmaster();
    await untilReplaced();
  }],
  ["a frozen node", async (round) => {
    const { cluster, primary, epoch, standbys, untilReplaced } = round;
    await untilSlotCopied(standbys);
    primary.freeze();
    await cluster.untilWritable(epoch);
    // A subscriber ignores connect_timeout, so it may wait for the frozen node.
    primary.thaw();
    await untilReplaced();
  }],
  [
    "a row that no standby has",
    async ({ primary, standbys, untilReplaced }) => {
      await untilSlotCopied(standbys);
      await killWithUnsentRow(primary, standbys);
      await untilReplaced();
      primary.restart();
    },
  ],
  ["a standby that the subscriber has overtaken", async (round) => {
    const { primary, standbys, chosen, untilReplaced } = round;
    await untilSlotCopied(standbys);
    await chosen.kill();
    await untilDelivered(round);
    await primary.kill();
    chosen.restart();
    await untilReplaced();
    primary.restart();
  }],
];

Deno.test(`a subscriber stays consistent through ${CHANGES} changes of primary on PostgreSQL ${MAJOR}`, (t) =>
  withSubscriber(MAJOR, async (subscribed) => {
    const { cluster, subscriber } = subscribed;
    for (let index = 0; index < CHANGES; index++) {
      const { primary, epoch } = await cluster.settled();
      // Each cycle alternates between direct connections and connections through the routers.
      const isDirect = Math.floor(index / CHANGE_KINDS.length) % 2 === 0;
      const source = sourceAt(cluster.nodes.map(({ port, router }) => isDirect ? port : router.readWrite));
      await subscriber.query(`alter subscription ${SUBSCRIPTION} connection '${source}'`);

      const standbys = await cluster.standbys();
      const chosen = standbys[index % standbys.length];
      const [name, change] = CHANGE_KINDS[index % CHANGE_KINDS.length] ?? [];
      assert(chosen && change);
      const untilReplaced = async (): Promise<void> => {
        await cluster.untilWritable(epoch);
        await untilDelivered(subscribed);
      };

      const round = { ...subscribed, primary, epoch, standbys, chosen, untilReplaced };
      assert(await t.step(`${index + 1}: ${name}`, () => change(round)));
    }

    await assertSameRows(subscribed);
  }));
