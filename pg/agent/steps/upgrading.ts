import { messageOf, pause, present } from "../../../base/mod.ts";
import type { Epoch, MemberId, Programs, Upgrade, UpgradeCommand } from "../../cluster/mod.ts";
import {
  MAX_REMOVALS,
  redactParameterValues,
  stageOfWork,
  type UpgradeView,
  type UpgradeWork,
} from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { ServerControl } from "./server.ts";

/** The pause after failed work that nobody was told of. */
const RETRY_MS = 5000;

type Outcome = UpgradeCommand extends infer Each ? Each extends unknown ? Omit<Each, "type" | "number" | "atMs"> : never
  : never;

/** This member's part of a major upgrade (R44). One piece of work runs at a time. */
export class Upgrading {
  #running: UpgradeView["running"];
  #abort = new AbortController();
  #failedRemovals = 0;

  constructor(private readonly ctx: Context, private readonly server: ServerControl) {}

  view(): UpgradeView {
    return { ...this.ctx.upgrade.view(), running: this.#running, failedRemovals: this.#failedRemovals };
  }

  abort(): void {
    this.#abort.abort();
  }

  start(work: UpgradeWork): void {
    const ctx = this.ctx;
    const abort = this.#abort = new AbortController();
    const upgrade = present(ctx.state.upgrade ?? null, "an upgrade");
    const signal = AbortSignal.any([ctx.scope.signal, abort.signal]);
    const ownsData = stageOfWork(work) === "paused";
    this.#running = { work, number: upgrade.number };
    if (work === "prepare") this.#failedRemovals = 0;
    if (ownsData) ctx.job = { kind: "upgrade", epoch: 0 };
    ctx.scope.spawn(() =>
      this.#run(work, upgrade, signal).catch(async (error) => {
        if (signal.aborted) return;
        ctx.log("warning", `A step of the major upgrade has failed: ${messageOf(error)}`, { step: work });
        const isRetried = stageOfWork(work) === null && ++this.#failedRemovals < MAX_REMOVALS;
        const why = redactParameterValues(ctx.state, messageOf(error)) ?? "";
        const outcome = isRetried ? null : failureOf(work, ctx.options.id, why);
        const isTold = outcome && await this.#propose(upgrade, outcome).then(() => true, () => false);
        if (!isTold || work === "analyze") await pause(ctx.clock, RETRY_MS, signal);
      }).finally(() => {
        this.#running = undefined;
        if (ownsData) ctx.job = null;
        ctx.dataChanged();
      })
    );
  }

  async #run(work: UpgradeWork, upgrade: Upgrade, signal: AbortSignal): Promise<void> {
    const { pg, ports, log, options: { id } } = this.ctx;
    const { to, primary, end, systemId } = upgrade;
    switch (work) {
      case "prepare": {
        const found = await this.ctx.upgrade.prepare(upgrade, primary.id === id, signal);
        return await this.#propose(upgrade, { step: "prepared", id, ...found });
      }
      case "upgrade": {
        // After a restart of this agent, the first pg_upgrade has written WAL that no standby has.
        if (end !== null) throw new Error("It was interrupted during pg_upgrade");
        const data = await pg.data.inspect();
        this.#refuseBlocked();
        if (data.kind !== "present" || data.controlState !== "shut down") {
          throw new Error("It has not shut down cleanly");
        }
        const own = { systemId: data.systemId, timeline: data.timeline, checkpointLsn: data.checkpointLsn };
        await this.#propose(upgrade, { step: "stopped", end: own });
        await ports.archiveFinalWal();
        log("info", `Running pg_upgrade to PostgreSQL ${to.major}`);
        return await this.ctx.upgrade.run(upgrade, signal);
      }
      case "link": {
        this.#refuseBlocked();
        const bytes = (): AsyncIterable<Uint8Array> => ports.openUpgrade(primary.id, signal);
        return await this.ctx.upgrade.link(
          present(end, "the primary's end"),
          present(systemId, "the new database"),
          bytes,
          upgrade,
        );
      }
      case "analyze":
        return await this.#propose(upgrade, {
          step: "analyzed",
          notes: await this.ctx.upgrade.analyze(upgrade.failedAnalyses === 0, signal),
        });
      case "discard":
        return await this.ctx.upgrade.discard();
      case "drop_former":
        return await this.ctx.upgrade.dropFormer();
    }
  }

  #refuseBlocked(): void {
    const [blocker] = this.server.blockers;
    if (blocker === undefined) return;
    throw new Error(
      `It has not shut down cleanly, because this process did not end: ${blocker}. End what that waits for, and try again`,
    );
  }

  async #propose({ number }: Upgrade, outcome: Outcome): Promise<void> {
    await this.ctx.commit({ type: "upgrade", number, atMs: this.ctx.ports.wallMs(), ...outcome });
  }

  /** The new directory begins the new database's first epoch. That is saved first: it says nothing of the old one. */
  async swap(epoch: Epoch): Promise<void> {
    const { store, log } = this.ctx;
    await store.update({ epoch, upstream: null });
    await this.ctx.upgrade.swap();
    this.server.forget();
    log("info", "The upgraded data is in place");
  }

  async usePrograms(programs: Programs): Promise<void> {
    const { log, failures } = this.ctx;
    await this.ctx.upgrade.usePrograms(programs);
    failures.failedStarts = 0;
    log("info", `Using the programs of PostgreSQL ${programs.major}`);
  }
}

function failureOf(work: UpgradeWork, id: MemberId, why: string): Outcome {
  if (work === "link") return { step: "left_out", id, why };
  if (work === "analyze") return { step: "analysis_failed", id, why };
  return work === "prepare" || work === "upgrade"
    ? { step: "fail", why: { kind: "error", member: id, text: why } }
    : { step: "removal_failed", id, why };
}
