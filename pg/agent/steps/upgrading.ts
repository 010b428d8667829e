/**
 * Executes this node's part of a major upgrade (R44). `pg/upgrade` does the file operations. This module runs them in
 * the background, and commits their results to the Raft log.
 *
 * Each node builds a new data directory beside its old one. The kinds of work are:
 *
 *     prepare       gets the node ready, while the cluster still serves
 *     upgrade       runs pg_upgrade on the stopped primary
 *     link          builds a standby's new directory from its own files and the primary's result
 *     analyze       collects planner statistics on the new version
 *     discard       removes the new directory of an upgrade that was abandoned
 *     drop_former   removes the old version's directory
 *
 * @module
 */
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
import type { StartHistory } from "./start_history.ts";

/** The delay before failed work is retried. */
const RETRY_MS = 5000;

/**
 * The result of some work: an upgrade command without the fields that all of them share. The conditional type applies
 * `Omit` to each member of the union separately.
 */
type Outcome<Command = UpgradeCommand> = Command extends unknown ? Omit<Command, "type" | "number" | "atMs"> : never;

/** Runs upgrade work. The caller must not start any while `view()` shows that other work is running. */
export class Upgrading {
  #running: UpgradeView["running"];
  #abort = new AbortController();
  /** How often `discard` or `drop_former` has failed in this upgrade. */
  #failedRemovals = 0;

  constructor(
    private readonly ctx: Context,
    private readonly server: ServerControl,
    private readonly starts: StartHistory,
  ) {}

  view(): UpgradeView {
    return { ...this.ctx.upgrade.view(), running: this.#running, failedRemovals: this.#failedRemovals };
  }

  /** Asks the running work to end. Aborted work is not reported as a failure. */
  abort(): void {
    this.#abort.abort();
  }

  /** Starts work in the background. While the cluster is paused for the upgrade, the work owns the data directory. */
  start(work: UpgradeWork): void {
    const ctx = this.ctx;
    this.#abort = new AbortController();
    const upgrade = present(ctx.state.upgrade ?? null, "an upgrade");
    const signal = AbortSignal.any([ctx.scope.signal, this.#abort.signal]);
    const ownsData = stageOfWork(work) === "paused";
    this.#running = { work, number: upgrade.number };
    if (work === "prepare") this.#failedRemovals = 0;
    if (ownsData) ctx.beginJob({ kind: "upgrade", epoch: 0 });

    ctx.scope.spawn(async () => {
      try {
        await this.#run(work, upgrade, signal);
      } catch (error) {
        if (signal.aborted) return;
        const isReported = await this.#reportFailure(work, upgrade, messageOf(error));
        // The planner restarts work at once unless the state records its failure. It also retries a failed analysis.
        const willBeRetried = !isReported || work === "analyze";
        if (willBeRetried) await pause(ctx.clock, RETRY_MS, signal);
      } finally {
        this.#running = undefined;
        if (ownsData) ctx.endJob();
        ctx.dataChanged();
      }
    });
  }

  /** Logs a failure, and returns whether it was committed too. A removal of files is retried a few times first. */
  async #reportFailure(work: UpgradeWork, upgrade: Upgrade, message: string): Promise<boolean> {
    const { log, debug, state, options } = this.ctx;
    log("warning", "upgrade_step_failed", "Major upgrade step failed", { step: work, reason: message });
    if (work === "discard" || work === "drop_former") {
      this.#failedRemovals += 1;
      if (this.#failedRemovals < MAX_REMOVALS) return false;
    }

    try {
      const redacted = redactParameterValues(state, message) ?? "";
      await this.#propose(upgrade, failureOf(work, options.id, redacted));
      return true;
    } catch (error) {
      // Whether the command was refused or found no leader, the next plan decides if the work is still needed.
      debug(error);
      return false;
    }
  }

  async #run(work: UpgradeWork, upgrade: Upgrade, signal: AbortSignal): Promise<void> {
    const { ports } = this.ctx;
    const { id } = this.ctx.options;
    const { primary, end, systemId } = upgrade;
    switch (work) {
      case "prepare": {
        const preparation = await this.ctx.upgrade.prepare(upgrade, { isPrimary: primary.id === id }, signal);
        return await this.#propose(upgrade, { step: "prepared", id, ...preparation });
      }
      case "upgrade":
        return await this.#upgradePrimary(upgrade, signal);
      case "link": {
        this.#throwIfShutdownWasBlocked();
        const openStream = (): AsyncIterable<Uint8Array> => ports.openUpgrade(primary.id, signal);
        return await this.ctx.upgrade.link(
          present(end, "the primary's end"),
          present(systemId, "the new database"),
          openStream,
          upgrade,
        );
      }
      case "analyze":
        return await this.#propose(upgrade, {
          step: "analyzed",
          notes: await this.ctx.upgrade.analyze({ isFirstTry: upgrade.failedAnalyses === 0 }, signal),
        });
      case "discard":
        return await this.ctx.upgrade.discard();
      case "drop_former":
        return await this.ctx.upgrade.dropFormer();
    }
  }

  /** Commits where the stopped primary's WAL ends, archives it, and runs pg_upgrade. */
  async #upgradePrimary(upgrade: Upgrade, signal: AbortSignal): Promise<void> {
    const { pg, ports, log } = this.ctx;
    const { to, end } = upgrade;
    // If the end of WAL is already committed, an earlier run was interrupted. It cannot be repeated, because pg_upgrade
    // may have written WAL to the old directory that no standby has.
    if (end !== null) throw new Error("pg_upgrade was interrupted");
    const data = await pg.data.inspect();
    this.#throwIfShutdownWasBlocked();
    if (data.kind !== "present" || data.controlState !== "shut down") {
      throw new Error("PostgreSQL did not shut down cleanly");
    }

    const cleanEnd = { systemId: data.systemId, timeline: data.timeline, checkpointLsn: data.checkpointLsn };
    await this.#propose(upgrade, { step: "stopped", end: cleanEnd });
    await ports.archiveFinalWal();
    log("info", "pg_upgrade_started", "Running pg_upgrade", { new_major: to.major });
    return await this.ctx.upgrade.run(upgrade, signal);
  }

  /** Throws if a process prevented a clean shutdown. */
  #throwIfShutdownWasBlocked(): void {
    const [blocker] = this.server.blockers;
    if (blocker === undefined) return;
    throw new Error(
      `PostgreSQL did not shut down cleanly because a process did not exit: ${blocker}. Resolve what is blocking ` +
        "that process, and try again",
    );
  }

  async #propose({ number }: Upgrade, outcome: Outcome): Promise<void> {
    await this.ctx.commit({ type: "upgrade", number, atMs: this.ctx.ports.wallMs(), ...outcome });
  }

  /** Replaces the data directory with the upgraded one, after saving the new database's first epoch. */
  async swap(epoch: Epoch): Promise<void> {
    const { store, log } = this.ctx;
    // The new directory inherits `primary_conninfo`, so the upstream stays recorded until the next start clears both.
    // Otherwise the node would count as sealed although a manual start could make it stream (R12).
    await store.update({ epoch });
    await this.ctx.upgrade.swap();
    this.server.forget();
    log("info", "upgraded_data_activated", "Switched to the upgraded data directory");
  }

  /** Switches to the binaries of another major version. */
  async usePrograms(programs: Programs): Promise<void> {
    const { log } = this.ctx;
    await this.ctx.upgrade.usePrograms(programs);
    this.starts.forgetFailedStarts();
    log("info", "postgres_binaries_changed", "Switched PostgreSQL binaries", { major: programs.major });
  }
}

/** The command that reports failed work. Only a failed preparation or pg_upgrade aborts the upgrade. */
function failureOf(work: UpgradeWork, id: MemberId, why: string): Outcome {
  switch (work) {
    case "prepare":
    case "upgrade":
      return { step: "fail", why: { kind: "error", member: id, text: why } };
    case "link":
      return { step: "left_out", id, why };
    case "analyze":
      return { step: "analysis_failed", id, why };
    case "discard":
    case "drop_former":
      return { step: "removal_failed", id, why };
  }
}
