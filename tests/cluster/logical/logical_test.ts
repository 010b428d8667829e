/**
 * Tests that a logical subscriber misses no row through many changes of the publisher's primary.
 *
 * The publisher is a three-node cluster to which clients keep writing. Each step is one change, of the kinds below in
 * turn. It passes when the subscriber receives a row from the next primary. The steps run in order, and the last
 * compares all rows. An epoch is the term of one primary, and `kill()` ends a node like a power loss.
 *
 * `untilSlotCopied()` waits until standbys have a usable copy of the subscriber's slot, and `untilDelivered()` until
 * the subscriber receives a new row. Both throw on a timeout, which is how a step fails.
 *
 * @module
 */
import { parseLsn, present } from "../../../base/mod.ts";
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
import { orderedSteps } from "../../kits/steps.ts";

const CHANGES = Number(Deno.env.get("LOGICAL_CHANGES") ?? 100);
const MAJOR = Number(Deno.env.get("LOGICAL_MAJOR") ?? 18);

/** The cluster and its subscriber just before a change. */
interface Round extends Subscribed, PrimaryEpoch {
  readonly standbys: readonly PgNode[];
  /** The standby that this round switches over to, or kills. */
  readonly chosen: PgNode;
}

/** Waits until a later primary accepts writes, and the subscriber receives them. */
async function untilSubscriberFollows(round: Round): Promise<void> {
  await round.cluster.untilWritable(round.epoch);
  await untilDelivered(round);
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

interface ChangeKind {
  readonly name: string;
  /** Leaves all nodes running. */
  run(round: Round): Promise<void>;
}

// A switchover waits until the standbys have a copy of the subscriber's slot. A failover cannot, so the test does.
const CHANGE_KINDS: readonly ChangeKind[] = [
  {
    name: "a switchover",
    async run(round): Promise<void> {
      await switchOverTo(round.chosen);

      await untilSubscriberFollows(round);
    },
  },
  {
    name: "a switchover and back",
    async run(round): Promise<void> {
      await switchOverTo(round.chosen);
      await untilOnNewTimeline(round.cluster, round.primary);
      await round.cluster.settled();

      await switchOverTo(round.primary);

      await untilSubscriberFollows(round);
    },
  },
  {
    name: "the primary's node is killed",
    async run(round): Promise<void> {
      await untilSlotCopied(round.standbys);

      await round.primary.kill();

      await untilSubscriberFollows(round);
      round.primary.restart();
    },
  },
  {
    name: "the primary's postmaster is killed",
    async run(round): Promise<void> {
      await untilSlotCopied(round.standbys);

      round.primary.killPostmaster();

      await untilSubscriberFollows(round);
    },
  },
  {
    name: "the primary's node is frozen",
    async run(round): Promise<void> {
      await untilSlotCopied(round.standbys);

      round.primary.freeze();
      await round.cluster.untilWritable(round.epoch);
      // A subscriber ignores connect_timeout, so it may wait for the frozen node.
      round.primary.thaw();

      await untilSubscriberFollows(round);
    },
  },
  {
    name: "the primary is killed with a row that no standby has",
    async run(round): Promise<void> {
      await untilSlotCopied(round.standbys);

      await killWithUnsentRow(round.primary, round.standbys);

      await untilSubscriberFollows(round);
      round.primary.restart();
    },
  },
  {
    name: "the primary is killed while the subscriber is ahead of a standby",
    async run(round): Promise<void> {
      await untilSlotCopied(round.standbys);
      // The killed standby misses the row that the subscriber receives next.
      await round.chosen.kill();
      await untilDelivered(round);

      await round.primary.kill();
      round.chosen.restart();

      await untilSubscriberFollows(round);
      round.primary.restart();
    },
  },
];

/** The ways to reach the primary: every node's PostgreSQL port, or every node's router, which forwards to it. */
const ROUTES = [
  { name: "directly", portOf: (node: PgNode): number => node.port },
  { name: "through the routers", portOf: (node: PgNode): number => node.router.readWrite },
];

/** Every kind of change on the first route, and then every kind on the second. */
const CASES = ROUTES.flatMap((route) => CHANGE_KINDS.map((kind) => ({ route, kind })));

/** Returns the item for a round, and starts over at the end of the list. */
function inTurn<T>(items: readonly T[], index: number): T {
  return present(items[index % items.length], "an item");
}

Deno.test(`a subscriber stays consistent through ${CHANGES} changes of primary on PostgreSQL ${MAJOR}`, (t) =>
  withSubscriber({ major: MAJOR, walLevel: "logical" }, async (subscribed) => {
    const { cluster, subscriber } = subscribed;
    const step = orderedSteps(t);

    for (let index = 0; index < CHANGES; index++) {
      const { route, kind } = inTurn(CASES, index);

      await step(`${index + 1}: ${kind.name}, subscribed ${route.name}`, async () => {
        const { primary, epoch } = await cluster.settled();
        const source = sourceAt(cluster.nodes.map(route.portOf));
        await subscriber.query(`alter subscription ${SUBSCRIPTION} connection '${source}'`);
        const standbys = await cluster.standbys();

        await kind.run({ ...subscribed, primary, epoch, standbys, chosen: inTurn(standbys, index) });
      });
    }

    await step("the subscriber has exactly the primary's rows", () => assertSameRows(subscribed));
  }));
