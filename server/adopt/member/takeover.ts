/**
 * Hands a server's data directory over to a node: shuts the server down, sets its configuration files aside, and
 * prepares the directory for the node's role. All kinds of source share this.
 *
 * @module
 */
import { join } from "node:path";
import {
  pathExists,
  randomIdentity,
  readTextFileIfExists,
  removeIfExists,
  systemRandom,
  writePrivateFile,
} from "../../../base/mod.ts";
import { createDurableState, isManaged } from "../../../pg/agent/mod.ts";
import {
  createPrivateDir,
  type Instance,
  listAdoptionProblems,
  renameDurably,
  REPLACED_FILES,
  type ShutdownCheckpoint,
} from "../../../pg/instance/mod.ts";
import { markDirectory } from "../../platform/state/data_directory.ts";
import type { AdoptionRecord } from "../messages.ts";
import { shutDown } from "./foreign_server.ts";
import { continueAs } from "./machine.ts";
import { type AdoptingNode, type AdoptionFiles, agentDirOf, ORIGINALS_DIR } from "./record.ts";
import { SourceReplica } from "./replica.ts";

/** A marker in the work directory: the node has taken over the data directory. */
const TAKEOVER_MARKER = "kept";

/**
 * Shuts a primary down, and returns its shutdown checkpoint. Only connected standbys receive that last record, so they
 * must be stopped afterwards (T25 in docs/internals/rules.md).
 */
export async function stopPrimary({ data }: Instance): Promise<ShutdownCheckpoint> {
  await shutDown(data.options.binaries.dir, data.path);
  const problems = await listAdoptionProblems(data.options, { keepsSettings: false });
  const state = await data.inspect();
  if (problems === null) throw new Error(`${data.path} is empty`);
  if (problems.length > 0 || state.kind !== "present") throw new Error(problems.join("; "));
  const { systemId, timeline, checkpointLsn } = state;
  return { systemId, timeline, checkpointLsn };
}

/**
 * Moves the server's configuration files to the work directory, since the cluster manages the settings now. They would
 * override later changes, and their includes would keep a clone from starting on another machine.
 */
async function replaceSettings({ instance, workDir }: AdoptingNode): Promise<void> {
  const { data, files } = instance;
  const originals = join(workDir, ORIGINALS_DIR);
  // Save them once and atomically, so that a retry cannot mistake pgraft's files for the originals.
  if (!await pathExists(originals)) {
    await createPrivateDir(`${originals}.new`);
    for (const name of REPLACED_FILES) {
      const text = await readTextFileIfExists(data.file(name));
      if (text !== null) await writePrivateFile(join(`${originals}.new`, name), text);
    }
    await renameDurably(`${originals}.new`, originals);
  }
  for (const name of REPLACED_FILES) await removeIfExists(data.file(name));
  // A replica leaves recovery in single-user mode, which needs the parameters before any agent writes them.
  await files.parameters.write();
}

/** Whether the server's configuration files have been set aside. From then on, a replica cannot stream any more. */
export function hasTakeoverBegun({ workDir }: AdoptingNode): Promise<boolean> {
  return pathExists(join(workDir, ORIGINALS_DIR));
}

/** Hands the stopped server's data directory to the node. Does nothing if that has been done. */
export async function takeOverData(
  record: AdoptionRecord,
  files: AdoptionFiles,
  end: ShutdownCheckpoint,
): Promise<void> {
  continueAs(record.user);
  const config = await files.config();
  const agentDir = agentDirOf(config);
  // Once the agent has state, the directory belongs to it, and its server may be running.
  if (await isManaged(agentDir)) return;
  const node = await files.enterNode(record.user);
  // A primary has no such state until its agent first starts, so a marker covers the time until then.
  const marker = join(node.workDir, TAKEOVER_MARKER);
  if (await pathExists(marker)) return;

  await replaceSettings(node);
  await markDirectory(config.node.dataDir);
  if (record.name !== record.plan.primary.name) {
    await initStandbyState(node.instance, agentDir, end);
  } else if (record.source.kind === "remote") {
    // The future primary is still a standby of the source. A primary that is adopted in place needs nothing more.
    await new SourceReplica(node, record.source).leaveRecovery();
  }
  await writePrivateFile(marker, "");
}

/**
 * Creates the agent's state for an adopted standby, unless it has one.
 *
 * The standby holds exactly the WAL from which the adopted primary starts epoch 1, so it gets the state of a clone in
 * that epoch, and cannot bootstrap the cluster.
 *
 * Commits are confirmed by data directories and not by members, whose data can be replaced, so the standby counts only
 * once the cluster has registered its incarnation (R3).
 */
async function initStandbyState(
  instance: Instance,
  directory: string,
  end: ShutdownCheckpoint,
): Promise<void> {
  if (await isManaged(directory)) return;
  await instance.bootstrap.adoptStandby(end, { isDryRun: false });
  const incarnation = randomIdentity(systemRandom());
  await instance.data.writeMark(String(incarnation));
  await createDurableState(directory, { incarnation, epoch: 1 });
}
