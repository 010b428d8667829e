/**
 * The table of the steps that a member runs for the coordinator. `../messages.ts` has their inputs and outputs.
 *
 * Each step is a separate process, which may start as root and drop its privileges. Steps are idempotent, so that an
 * interrupted attempt can be resumed. `step_guards.ts` keeps a late step from interfering with a rollback.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists, readTextFileIfExists, writeAll, writePrivateFile } from "../../../base/mod.ts";
import { createPrivateDir } from "../../../pg/instance/mod.ts";
import { checkHost } from "../../members/local/host_checks.ts";
import { prepareDataDirectory } from "../../members/local/init_files.ts";
import { checkPortsAvailable } from "../../members/local/ports.ts";
import { loadConfigFile, requireValidConfig } from "../../members/local/require_config.ts";
import {
  type AdoptionRecord,
  ROLL_BACK,
  type Source,
  type SourceOf,
  type StepInput,
  type StepName,
  type StepOutput,
} from "../messages.ts";
import { READY_MARK } from "../step_process.ts";
import { cleanUp, clearNodeDirectory } from "./cleanup.ts";
import { checkConnectivity } from "./connectivity.ts";
import { awaitReplay, ForeignServer, shutDown } from "./foreign_server.ts";
import { inspectLocalServer } from "./local_inspection.ts";
import { awaitFormerServer, disableStartFile, releaseServer, requireAlone } from "./local_server.ts";
import { continueAs } from "./machine.ts";
import { checkMember } from "./member_checks.ts";
import { startNode, waitForPrimary } from "./node_start.ts";
import { LocalPatroni } from "./patroni.ts";
import { findRunningPatroni, inspectPatroni } from "./patroni_inspection.ts";
import { type AdoptionFiles, workDirOf } from "./record.ts";
import { inspectRemoteServer, storePassword } from "./remote_server.ts";
import { SourceReplica } from "./replica.ts";
import { disableUnit, enableUnit, PGRAFT_SERVICE, systemctl, usesPgraftService } from "./services.ts";
import {
  type AdoptionStep,
  forwardStep,
  recordOf,
  rollbackStep,
  type StepContext,
  unlockedStep,
} from "./step_guards.ts";
import { hasTakeoverBegun, stopPrimary, takeOverData } from "./takeover.ts";

/** A file in the work directory with the LSN at which the replica's WAL was verified to end. */
const VERIFIED_LSN_FILE = "proven";

function sourceOf<K extends Source["kind"]>({ source }: AdoptionRecord, kind: K): SourceOf<K> {
  if (source.kind !== kind) {
    throw new Error(
      "This adoption step does not apply to this type of source server. Install the same pgraft version on all nodes",
    );
  }
  return source as SourceOf<K>;
}

/** False if the attempt was interrupted before it created its work directory. Call it as the node's user. */
async function hasWorkDir(files: AdoptionFiles): Promise<boolean> {
  return await pathExists(workDirOf(await files.config()));
}

function openPatroni(record: AdoptionRecord): Promise<LocalPatroni> {
  return LocalPatroni.open(sourceOf(record, "patroni"), record.user);
}

async function openReplica(record: AdoptionRecord, { files }: StepContext): Promise<SourceReplica> {
  return new SourceReplica(await files.enterNode(record.user), sourceOf(record, "remote"));
}

/** The implementation of each step. */
export const MEMBER_STEPS: { readonly [N in StepName]: AdoptionStep<StepInput<N>, StepOutput<N>> } = {
  // Preflight checks and preparation
  inspectSource,
  checkMachine: (input, { files }) => checkMember(files, input),
  checkConnectivity,
  prepare,

  // A Patroni cluster
  pausePatroni: forwardStep(async (record) => {
    const patroni = await openPatroni(record);
    await patroni.pause();
  }),
  confirmPause: forwardStep(async (record) => {
    const patroni = await openPatroni(record);
    await patroni.confirmPause(record.plan);
  }),
  stopPatroni: forwardStep(async (record, { files }) => {
    await disableUnit(sourceOf(record, "patroni"));
    // The dry run could not check the API's port, which Patroni held. A failure here still rolls back.
    checkPortsAvailable(await files.config());
  }),
  stopPrimary: forwardStep(async ({ user }, { files }) => {
    const { instance } = await files.enterNode(user);
    const end = await stopPrimary(instance);
    if (await instance.wal.newestTimeline() === end.timeline) return end;
    throw new Error(
      `pg_wal contains a history file for a timeline later than ${end.timeline}. Perform a switchover, then try again`,
    );
  }),
  stopStandby: forwardStep(async (record, { files }, { end }) => {
    const patroni = await openPatroni(record);
    await awaitReplay(await patroni.server(), end);
    await shutDown(patroni.binDir, patroni.dataDir);
    const { instance } = await files.enterNode(record.user);
    // Only verify that the standby stopped at the checkpoint. Its files must not change while a rollback is possible.
    await instance.bootstrap.adoptStandby(end, { isDryRun: true });
  }),
  restorePatroni: rollbackStep(async (record) => {
    await enableUnit(sourceOf(record, "patroni"));
    const patroni = await openPatroni(record);
    await patroni.restart(record.plan);
  }),
  resumePatroni: rollbackStep(async (record) => {
    const patroni = await openPatroni(record);
    await patroni.resume();
  }),

  // A local server
  stopServer: forwardStep(async (record, { files }) => {
    // After the decision, a server in this data directory is pgraft's, and must not be stopped.
    const decided = await files.decision();
    if (decided !== null && decided !== ROLL_BACK) return decided;
    const source = sourceOf(record, "local");
    if (source.unit) await disableUnit(source.unit);
    const { instance } = await files.enterNode(record.user);
    const end = await stopPrimary(instance);
    await disableStartFile(source);
    return end;
  }),
  requireAlone: checkLocalRollback,
  releaseServer: rollbackStep(async (record, { files, loadParts }) => {
    const parts = await loadParts();
    if (await usesPgraftService(files.directory)) await systemctl("disable", "--now", PGRAFT_SERVICE);
    continueAs(record.user);
    if (await hasWorkDir(files)) {
      await releaseServer(await files.enterNode(record.user), sourceOf(record, "local"), record.plan, parts);
    }
  }),
  restoreServer: rollbackStep(async (record, { files }) => {
    const source = sourceOf(record, "local");
    if (source.unit) await enableUnit(source.unit);
    continueAs(record.user);
    await awaitFormerServer(await files.config(), source);
  }),

  // A remote server
  startReplica: forwardStep(async (record, { files }) => {
    const node = await files.enterNode(record.user);
    if (await hasTakeoverBegun(node)) {
      throw new Error(
        "Cannot resume replication: the cutover has already started on this node. " +
          "Run pgraft adopt --cut-over --at LSN, or roll back with --undo",
      );
    }
    await new SourceReplica(node, sourceOf(record, "remote")).start();
  }),
  progress: unlockedStep(async (record, context) => {
    const replica = await openReplica(record, context);
    return await replica.progress();
  }),
  replaceConfig: forwardStep(({ user }, { files }, { config }) => files.replaceConfig(user, config)),
  checkpoint: unlockedStep(async (record, context) => {
    const replica = await openReplica(record, context);
    await replica.checkpoint();
  }),
  awaitShutdown: unlockedStep(async (record, context) => {
    const { systemId, timeline } = record.plan;
    const replica = await openReplica(record, context);
    const checkpointLsn = await replica.source.awaitShutdown(() => writeAll(Deno.stderr, READY_MARK));
    return { systemId, timeline, checkpointLsn };
  }),
  stopReplica: forwardStep(stopReplica),
  requireSourceDown: unlockedStep(async (record, context, { isShutdownConfirmed }) => {
    const replica = await openReplica(record, context);
    await replica.source.requireDown({ isShutdownConfirmed });
  }),
  requireSource: checkRemoteRollback,
  removeReplica: rollbackStep(async (record, context) => {
    continueAs(record.user);
    if (!await hasWorkDir(context.files)) return;
    const replica = await openReplica(record, context);
    await replica.remove(record.plan);
  }),

  // All sources
  decide: async (input, context) => {
    using _lock = await context.files.lock();
    // The primary's record is written first, and only a rollback removes it.
    if (await recordOf(input, context) === null) return ROLL_BACK;
    return input.wanted === null ? await context.files.decision() : await context.files.decide(input.wanted);
  },
  takeOverData: forwardStep((record, { files }, { end }) => takeOverData(record, files, end)),
  start: forwardStep(async (_record, { files }, { end }) => {
    // Record the decision on this member too, before its node can accept writes.
    await files.decide(end);
    return await startNode(files);
  }),
  awaitPrimary: unlockedStep((record, { files }) => waitForPrimary(record, files)),
  cleanUp: unlockedStep((record, { files }) => cleanUp(record, files)),
  readRecord: (_input, { files }) => files.record(),
  clearNodeDirectory: rollbackStep((record, { files }) => clearNodeDirectory(record, files)),
  removeRecord: async (input, context) => {
    // The wrapper skips its work if the configuration file is missing, but the record must be removed even then.
    const recordRollback = rollbackStep(() => Promise.resolve());
    await recordRollback(input, context);
    if (await recordOf(input, context) !== null) await context.files.remove();
  },
};

/** Inspects the remote source if there is one, or else the Patroni or the plain server on this machine. */
async function inspectSource(
  input: StepInput<"inspectSource">,
  { files }: StepContext,
): Promise<StepOutput<"inspectSource">> {
  if (input.kind === "remote") {
    // When the checks are repeated before a cut-over, the existing files are those of this attempt.
    if (input.attempt === null) await files.requireUnused();
    return await inspectRemoteServer(files, input);
  }
  await files.requireUnused();
  let service = input.service;
  if (service === null && await usesPgraftService(files.directory)) service = await findRunningPatroni();
  return service === null ? await inspectLocalServer(input) : await inspectPatroni(service);
}

/** Writes the attempt's files, and creates the node's directories. The source keeps running. */
async function prepare(
  { record, config, secret, password }: StepInput<"prepare">,
  { files }: StepContext,
): Promise<void> {
  // The record is also the lock file, so it must exist before the lock can be taken.
  await files.create(record, config, secret);
  using _lock = await files.lock();
  const nodeConfig = await prepareDataDirectory(files.configFile);
  requireValidConfig(await checkHost(await loadConfigFile(files.configFile), { withSecrets: true }));
  await createPrivateDir(workDirOf(nodeConfig));
  const { source } = record;
  if (source.kind === "remote") await storePassword(workDirOf(nodeConfig), password);
  // A checkpoint now shortens the shutdown checkpoint.
  if (source.kind === "local") {
    await new ForeignServer(nodeConfig.postgresql.binDir ?? "", source.connection, password).query("checkpoint");
  }
}

/** Throws if a local server can no longer be handed back. Unlike a rollback step, it records no decision. */
async function checkLocalRollback(input: StepInput<"requireAlone">, context: StepContext): Promise<void> {
  const record = await recordOf(input, context);
  if (record === null || !await pathExists(context.files.configFile)) return;
  // A rollback that has begun has passed this check already.
  if (await context.files.decision() === ROLL_BACK) return;
  const parts = await context.loadParts();
  continueAs(record.user);
  await requireAlone(await context.files.config(), record.plan, parts);
}

/** Stops the replica at the source's shutdown checkpoint `end`, and verifies that the source is down. */
async function stopReplica(
  record: AdoptionRecord,
  { files }: StepContext,
  { end, isShutdownConfirmed }: StepInput<"stopReplica">,
): Promise<void> {
  const node = await files.enterNode(record.user);
  const replica = new SourceReplica(node, sourceOf(record, "remote"));
  const lsnFile = join(node.workDir, VERIFIED_LSN_FILE);
  // After the takeover, the data directory no longer shows where the source's WAL ended. So save that for a retry.
  if (!await hasTakeoverBegun(node)) {
    await replica.stopAt(end);
    await writePrivateFile(lsnFile, String(end.checkpointLsn));
  } else if (await readTextFileIfExists(lsnFile) !== String(end.checkpointLsn)) {
    throw new Error(
      "An earlier cutover stopped this node at a different LSN. Run pgraft adopt --undo and start again",
    );
  }
  await replica.source.requireDown({ isShutdownConfirmed });
}

/**
 * Throws if the remote source is gone, because a rollback would then delete the only data. An attempt that was
 * interrupted during `prepare` has no replica yet, and passes. Unlike a rollback step, this records no decision.
 */
async function checkRemoteRollback(input: StepInput<"requireSource">, context: StepContext): Promise<void> {
  const record = await recordOf(input, context);
  if (record === null || !await pathExists(context.files.configFile)) return;
  // A recorded decision is final, so this check can no longer affect it.
  if (await context.files.decision() !== null) return;
  continueAs(record.user);
  if (!await hasWorkDir(context.files)) return;
  const replica = await openReplica(record, context);
  if (await replica.source.hasPasswordFile()) await replica.source.requireRunning(record.plan);
}
