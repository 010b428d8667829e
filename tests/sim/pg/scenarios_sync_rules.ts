import { NO_TAGS } from "../../../pg/cluster/mod.ts";
import { startPgSimClients } from "./clients.ts";
import { isFullyReplicated, leaveWhenFree } from "./faults.ts";
import { committedState } from "./node.ts";
import { type SimScenario, THREE, TWO } from "./scenario_cluster.ts";

/** Enough clients that a commit hits even the shortest window. */
const MANY_CLIENTS = 40;

/** Changes of the synchronous standbys. */
export const SYNC_RULES_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R5, T8: the checkpointer is late to notice that commits must wait for a standby again",
    shape: TWO,
    play: async (cluster) => {
      const [other] = cluster.standbys();
      if (!other) return;
      cluster.kill(other);
      await cluster.until("the primary commits alone", () => committedState(cluster.sim).rules.at(-1)?.required === 0);
      const { proc } = cluster.primary();
      await cluster.wait(1500);
      if (proc) {
        proc.checkpointerStalledUntilMs = cluster.sim.world.nowMs + 3000;
      }
      cluster.revive(other);
      await cluster.until("k = 1 again", () => isFullyReplicated(cluster.sim), 30_000);
      cluster.isolate(cluster.primary());
      await cluster.wait(4000);
    },
  },
  {
    name: "R18: the primary is partitioned in the middle of a change of the sync rule",
    shape: { data: 4, witness: false },
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      cluster.propose({ type: "leave", id: a.id });
      await cluster.until("two rules", () => committedState(cluster.sim).rules.length > 1, 3000);
      cluster.isolate(cluster.primary(), a);
      await cluster.wait(2500);
      cluster.healLinks();
      leaveWhenFree(cluster.sim, a);
      await cluster.wait(8000);
    },
  },
  {
    name: "R18: a walsender that has not reloaded releases commits by the previous sync rule",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      const { sim } = cluster;
      startPgSimClients(sim, MANY_CLIENTS);
      const task = { type: "tags", id: b.id } as const;
      cluster.propose({ ...task, tags: { ...NO_TAGS, nosync: true } });
      const rules = (): number => committedState(sim).rules.length;
      await cluster.until("a second rule", () => rules() > 1);
      const late = [...old.proc?.senders ?? []].find(({ standby }) => standby === b);
      const { list } = late ?? {};
      // Keep this walsender on the old list for as long as it lives.
      const isProved = (): boolean => {
        if (late && list) late.list = list;
        return old.agent?.step === "retire_rules";
      };
      await cluster.until("the barrier", isProved);
      a.diskHungUntilMs = sim.world.nowMs + 500;
      await cluster.until("the previous rule is retired", () => {
        if (late && list) late.list = list;
        return rules() === 1;
      });
      cluster.kill(old);
      cluster.kill(b);
      await cluster.wait(5000);
    },
  },
  {
    name: "R6: the only standby stays synchronous while its agent restarts",
    shape: TWO,
    play: async (cluster) => {
      const [other] = cluster.standbys();
      if (!other) return;
      cluster.crashAgent(other);
      await cluster.wait(2000);
      const isIn = committedState(cluster.sim).rules.every(({ required }) => required === 1);
      cluster.expect(isIn, "A standby that streams was left out");
      cluster.revive(other);
      await cluster.wait(1000);
      cluster.kill(cluster.primary());
      await cluster.until("the standby takes over", () => cluster.openEpoch() > 1, 5000);
    },
  },
  {
    name: "R6: the primary of two commits alone, so the returning standby is not promoted",
    shape: TWO,
    play: async (cluster) => {
      const [other] = cluster.standbys();
      if (!other) return;
      cluster.kill(other);
      await cluster.until("the primary commits alone", () => committedState(cluster.sim).rules.at(-1)?.required === 0);
      const before = cluster.acknowledged();
      await cluster.wait(1500);
      cluster.expect(cluster.acknowledged() > before, "The primary does not commit alone");
      cluster.kill(cluster.primary());
      cluster.revive(other);
      await cluster.wait(4000);
      cluster.expect(cluster.openEpoch() <= 1, "The standby was promoted although it lacks commits");
    },
  },
];
