/**
 * The "execute" part of the agent's loop: dispatches each planned step to the component that implements it.
 *
 * The steps are documented at `AgentStep`. Each must be safe to repeat, because the agent may crash during any of them.
 * Cases that return without `await` are synchronous, or start background work whose result a later observation sees.
 *
 * @module
 */
import { type AgentStep, assertStepIsSafe, type LocalView, UNGRANTED } from "../policy/mod.ts";
import type { Components } from "./components.ts";
import { moveDataAside } from "./steps/incarnation.ts";
import { setReplicationRoles } from "./steps/replication_roles.ts";
import { retainWal } from "./steps/wal_retention.ts";
import { announceOpening } from "./takeover/opening.ts";

/**
 * Executes one step, after asserting the preconditions of those that cannot be undone. If it throws, the agent observes
 * again, and then retries or plans another step.
 */
export async function executeStep(components: Components, step: AgentStep, view: LocalView): Promise<void> {
  const { ctx, files, server, starter, streaming, promotion, barrier, checkpoints, jobs, walFetcher, upgrading } =
    components;
  const { store, ports, pg, scope } = ctx;
  // An earlier step of the same plan may have changed the files since the observation.
  assertStepIsSafe(ctx.state, { ...view, saved: ctx.saved, rendered: files.rendered }, step);
  switch (step.kind) {
    // Steps that only wait for the next observation.
    case "idle":
    case "await_leave":
    case "await_checkpoint":
    case "keep":
      return;

    // Durable and replicated state.
    case "pledge":
      // A pledge is a promise, so it must never decrease.
      if (step.epoch > store.saved.pledge) await store.update({ pledge: step.epoch });
      return;
    case "own":
      if (step.epoch === UNGRANTED) {
        ctx.log("warning", "ungranted_primary", "PostgreSQL has run as a primary outside pgraft, and must be cloned");
      }
      return await store.enterEpoch(step.epoch);
    case "propose":
      // A plan cannot read the clock, so the timestamp is filled in here.
      return await ctx.commit("atMs" in step.command ? { ...step.command, atMs: ports.wallMs() } : step.command);

    // The content of the data directory.
    case "initialize":
    case "adopt":
    case "clone":
    case "rewind":
      return jobs.start(step);
    case "upgrade_work":
      return upgrading.start(step.work);
    case "swap":
      return await upgrading.swap(step.epoch);
    case "use_programs":
      return await upgrading.usePrograms(step.programs);
    case "announce_bootstrap":
      return await components.bootstrap.announce(step.attempt);
    case "move_aside":
      // Archive first: after a major upgrade is rolled back, only the archive has the commits of the new version.
      await ports.archiveFinalWal();
      return await moveDataAside(ctx, step.why);
    case "fetch_wal":
      return await walFetcher.fetchWal(step);

    // The server process.
    case "stop":
      return await server.stop(step.mode, step.why);
    case "start":
      return await starter.startStandby();
    case "start_primary":
      return await starter.startPrimary(step.rule);

    // Replication on a standby.
    case "cut_upstream":
      return await streaming.cutUpstream(step.pledge);
    case "follow":
      return await streaming.follow({ id: step.upstream, epoch: step.epoch });
    case "recover_from":
      return await streaming.recoverFrom({ id: step.upstream, epoch: step.epoch });
    case "catch_up":
      return await walFetcher.catchUp(step);
    case "unblock_replay":
      return await streaming.unblockReplay();

    // Client access.
    case "close":
      if (step.why) ctx.log("warning", "rejecting_connections", "Rejecting client connections", { reason: step.why });
      return await server.close();
    case "admit_repair":
      return await files.admitRepair();
    case "open":
      return await server.open();

    // Becoming and being the primary.
    case "set_slots":
      return await pg.slots.setSlots(step.wanted);
    case "set_rule":
      return await components.syncStandbys.applyRule(step.rule);
    case "set_logins":
      return await setReplicationRoles(components, step.members);
    case "promote":
      return await promotion.promoteAndAnnounce(step.timeline);
    case "announce_promotion":
      return await promotion.announcePromotion(step.epoch, step.timeline);
    case "barrier":
      return await barrier.commit(step);
    case "announce_opening":
      await announceOpening(components, step, barrier.passedAtMs);
      return components.rebuild.dropUnfinishedClone();
    case "retire_rules":
      // Unlike `ctx.commit()`, this ignores a refusal. That is safe: a sync rule that is not retired only makes a
      // failover wait for more members.
      await ports.propose({
        type: "retire_rules",
        epoch: step.epoch,
        primary: step.rule.primary,
        rule: step.rule.number,
      });
      return;
    case "checkpoint":
      return scope.spawn(() => checkpoints.checkpointFor(step.switchover));
    case "checkpoint_timeline":
      return ctx.startOnce(step.kind, () => checkpoints.checkpointTimeline());

    // Cleanup and routine maintenance.
    case "stop_stuck":
      components.starts.recordStuckRestart(step.epoch);
      return await server.stop("fast", step.why);
    case "abort_job":
      return jobs.abort();
    case "abort_upgrade_work":
      return upgrading.abort();
    case "end_orphans":
      return await pg.processes.killOrphans();
    case "note_started":
      return await starter.noteStarted(step.server);
    case "undo_drift":
      return await files.undoDrift();
    case "tend_logical_slots":
      return await components.logicalSlots.reconcile(view);
    case "resume_replay":
      return await streaming.resumeReplay();
    case "hurry_stream":
      return components.observer.standby.wakeStartupProcess();
    case "reconnect_stream":
      pg.sessions.terminateReceiver();
      return;
    case "hold_guard":
      return await components.guard.hold();
    case "release_guard":
      return await components.guard.release();
    case "drop_old_data":
      return components.rebuild.dropOldData(step.upstream);
    case "retain_wal":
      return await retainWal(ctx, step.epoch);
    case "renew_login":
      return await files.reconcileLogin();
    case "apply_parameters":
      return await components.parameters.reconcile();
    case "apply_hba":
      return await components.rules.reconcile();
    case "keep_closed":
      return await pg.keepClosed();
    case "reload_if_asked":
      if (!ports.takeReloadRequest()) return;
      // Undo outside edits and pick up renewed certificates before PostgreSQL reads its files.
      await pg.keepClosed();
      await pg.requestReload();
      return;
    case "rotate_log":
      // In the background, because the disk may be slow.
      return ctx.startOnce(step.kind, () => pg.serverLog.rotate());
    case "run_task":
      return await components.tasks.runTask(step.task);
    default:
      return step satisfies never;
  }
}
