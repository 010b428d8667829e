/**
 * `pgraft eject` turns a stopped node's data directory into that of a plain PostgreSQL server.
 *
 * It is the last resort, so it needs no leader, quorum or login. It cannot fence the other members either. Instead it
 * refuses while any of them is reachable, and tells the operator which commits the data directory may lack.
 *
 * @module
 */
import { join } from "node:path";
import { formatHostPort, messageOf, nullIfSystemError, pathExists, plainTextLog } from "../../base/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import { checkEjection, DataDir, ejectDataDir, Instance, whyUnfinished } from "../../pg/instance/mod.ts";
import { readEjectionStage, writeEjectionStage } from "../members/local/ejected.ts";
import { lockLocalNode } from "../members/local/node_access.ts";
import { filterListening } from "../members/local/site_inspection.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { isNodeRunning } from "../platform/os/node_lock.ts";
import type { StatePart } from "../platform/state/machine.ts";
import { findDataBinaries } from "../postgres/binaries.ts";
import { instanceOptions } from "../postgres/options.ts";
import { describeEjection, describeResult, type EjectedDatabase, SPLIT_BRAIN_WARNING } from "./ejection_text.ts";
import { type KnownCluster, listOtherAddresses, readCluster } from "./known_cluster.ts";

/** How an ejection talks to the operator. */
export interface EjectionDialog {
  /** Shows the consequences, one sentence per line, and returns whether to proceed. Nothing has changed yet. */
  confirm(lines: readonly string[]): Promise<boolean>;
  /** Shows a line of progress. */
  note(line: string): Promise<void>;
}

/**
 * Ejects the stopped node on this machine. Returns null if the operator declines. A second run completes an interrupted
 * ejection, and only describes a completed one.
 *
 * @param parts The parts of the replicated state machine, which are needed to replay the Raft log.
 * @throws {Error} If this node or another member is running, or the data directory is incomplete.
 */
export async function ejectLocalNode(
  config: NodeConfig,
  parts: readonly StatePart[],
  { confirm, note }: EjectionDialog,
): Promise<EjectedDatabase | null> {
  const { postgresql } = config;
  const { name } = config.node;
  if (!postgresql.managed) throw new Error(`${name} is a witness and has no database. Eject a database node instead`);
  using _lock = await lockLocalNode(config);
  if (await isNodeRunning(config.node.dataDir)) {
    throw new Error(`pgraft is still running on ${name}. Stop and disable its service, or run pgraft stop --postgres`);
  }

  const stage = await readEjectionStage(config);
  await requireCompleteDataDir(postgresql.dataDir);

  const warnings: string[] = [];
  const binaries = await findDataBinaries(config, () => Promise.resolve());
  const data = await DataDir.open(
    instanceOptions(config, { binaries, log: plainTextLog((text) => warnings.push(text)) }),
  );
  if (stage === "done") return await describeResult(data, warnings);

  const instance = new Instance(data);
  const database = await checkEjection(instance, { isResuming: stage === "begun" });
  const cluster = await readCluster(config, parts);
  await requireOthersDown(config, cluster);
  if (!await confirm(await describeEjection(config, cluster, database))) return null;
  // A member may have restarted while the prompt was open.
  await requireOthersDown(config, cluster);

  await convertDataDir(config, instance, cluster, note);
  return await describeResult(data, warnings);
}

/** Throws unless the directory holds a database that no interrupted operation has left incomplete. */
async function requireCompleteDataDir(dataDir: string): Promise<void> {
  // A path that cannot be resolved is checked as it is, so that a missing directory gets one of the errors below.
  const realPath = await Deno.realPath(dataDir).catch(nullIfSystemError);
  const unfinished = await whyUnfinished(realPath ?? dataDir);
  if (unfinished !== null) throw new Error(unfinished);
  if (!await pathExists(join(dataDir, "PG_VERSION"))) {
    throw new Error(`${dataDir} does not contain a database. Eject another node instead`);
  }
}

/** The irreversible part. Its start and end are recorded, so that a later run can complete it. */
async function convertDataDir(
  config: NodeConfig,
  instance: Instance,
  cluster: KnownCluster,
  note: EjectionDialog["note"],
): Promise<void> {
  await writeEjectionStage(config, "begun");
  // Without a readable log, the server keeps the parameters and pg_hba rules that it last ran with.
  const state = cluster.kind === "read" ? cluster.state : null;
  const newest = state && newestConfig(state);
  // A grant records the choice of a primary, and the timeline that the cluster assigned to it.
  const assignedTimelines = state === null ? [] : state.grants.map(({ timeline }) => timeline);
  await ejectDataDir(instance, {
    config: newest && { parameters: new Map(Object.entries(newest.parameters)), hba: newest.hba },
    newestTimeline: Math.max(0, ...assignedTimelines),
    backupTarget: config.backup.repository,
    note,
  }).catch((cause) => {
    throw new Error(`${messageOf(cause)}. The ejection did not finish. Fix the error, then run pgraft eject again`, {
      cause,
    });
  });
  await writeEjectionStage(config, "done");
}

/** Throws if anything listens at another member's address. A frozen process counts, because it may resume. */
async function requireOthersDown(config: NodeConfig, cluster: KnownCluster): Promise<void> {
  const reachable = await filterListening(listOtherAddresses(config, cluster), ({ address }) => address);
  if (reachable.length === 0) return;
  const descriptions = reachable.map(({ what, address }) => `${what} at ${formatHostPort(address)}`);
  throw new Error(
    `Other nodes are still reachable: ${descriptions.join(", ")}. ${SPLIT_BRAIN_WARNING}. ` +
      "On each of these nodes, disable the service and run pgraft stop --postgres",
  );
}
