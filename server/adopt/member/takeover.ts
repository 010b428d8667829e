/**
 * The steps that all sources share: a node takes over a stopped server's data directory, starts, and cleans up.
 *
 * @module
 */
import { join } from "node:path";
import {
  destroyPath,
  listNames,
  ownCommand,
  pathExists,
  quoteLiteral,
  randomIdentity,
  readTextFileIfExists,
  removeIfExists,
  systemRandom,
  writePrivateFile,
} from "../../../base/mod.ts";
import { createDurableState, isManaged } from "../../../pg/agent/mod.ts";
import { BACKUP_KEYS_FILE } from "../../../pg/backup/archive/mod.ts";
import {
  createPrivateDir,
  type Instance,
  listAdoptionProblems,
  renameDurably,
  REPLACED_FILES,
  type ShutdownCheckpoint,
} from "../../../pg/instance/mod.ts";
import type { MemberJson } from "../../ha/schemas.ts";
import { firstJoinTokens } from "../../members/local/init.ts";
import { queryLocalCluster } from "../../members/local/commands.ts";
import { AUTO_TLS_DIRECTORY } from "../../platform/config/derived_defaults.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { BACKLOG_DIRECTORY, markDirectory } from "../../platform/state/data_directory.ts";
import { isNodeRunning } from "../../platform/os/node_lock.ts";
import { ORIGINALS } from "./local_server.ts";
import { continueAs, runOnMember, shutDown, startDetached, waitOnMember } from "./machine.ts";
import type { AdoptionRecord, StepOutput } from "../messages.ts";
import { patroniSlotName } from "./patroni.ts";
import type { AdoptingNode, AdoptionFiles } from "./record.ts";
import { SourceReplica } from "./remote_server.ts";
import { PGRAFT_SERVICE, systemctl, usesPgraftService } from "./services.ts";

/** A marker in the work directory: the node has taken over the data directory. */
const TAKEOVER_MARKER = "kept";
/** The log of a node that systemd does not run, in the configuration directory. */
const NODE_LOG_FILE = "pgraft.log";
/** The subdirectories that a node or an attempt creates in the node's directory. */
const NODE_FOLDERS = ["adoption", "embedded", "ha", "raft", "run", AUTO_TLS_DIRECTORY, BACKLOG_DIRECTORY];
/** How long a single node may take to accept connections. It waits for no other member, so this is short. */
const SINGLE_NODE_START_MS = 60_000;

/** Shuts a primary down, which sends all its WAL to the standbys (T25), and returns its shutdown checkpoint. */
export async function stopPrimary({ data }: Instance): Promise<ShutdownCheckpoint> {
  await shutDown(data.options.binaries.dir, data.path);
  const problems = await listAdoptionProblems(data.options, { keepsSettings: false });
  const state = await data.inspect();
  if (problems?.length !== 0 || state.kind !== "present") {
    throw new Error(problems?.join("; ") ?? `${data.path} is empty`);
  }
  const { systemId, timeline, checkpointLsn } = state;
  return { systemId, timeline, checkpointLsn };
}

/**
 * Moves the server's configuration files to the work directory, since the cluster manages the settings now. They would
 * override later changes, and their includes would keep a clone from starting on another machine.
 */
async function replaceSettings({ instance: { data, files }, workDir }: AdoptingNode): Promise<void> {
  const originals = join(workDir, ORIGINALS);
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

function waitForMembers(
  config: NodeConfig,
  what: string,
  condition: (members: readonly MemberJson[]) => boolean,
  timeoutMs?: number,
): Promise<void> {
  return waitOnMember(`${what}; see pgraft ctl explain`, async () => {
    const cluster = await queryLocalCluster(config);
    return cluster !== null && condition(cluster.members);
  }, timeoutMs);
}

function isOpenPrimary({ role, open }: MemberJson): boolean {
  return role === "primary" && open === true;
}

/** Sets the tags, and drops Patroni's slots once all standbys stream. Until then the slots retain their WAL. */
async function cleanUpAfterPatroni({ config, instance }: AdoptingNode, { plan, name }: AdoptionRecord): Promise<void> {
  // A refused tag must not prevent the other tags or the removal of the slots.
  const tagCommands = name === plan.primary.name ? plan.tags : [];
  const results = await Promise.allSettled(tagCommands.map((args) => runOnMember("pgraft", ["ctl", "tags", ...args])));

  await waitForStreaming(config);
  const slots = [plan.primary, ...plan.standbys].map((member) => quoteLiteral(patroniSlotName(member.name)));
  try {
    await instance.query(`select pg_catalog.pg_drop_replication_slot(slot_name) from pg_catalog.pg_replication_slots
      where slot_type = 'physical' and not active and slot_name in (${slots.join(", ")})
      and slot_name !~ '^pgraft_[0-9]+$'`);
  } finally {
    await instance.close();
  }

  const failure = results.find((result) => result.status === "rejected");
  if (failure) throw failure.reason;
}

function waitForStreaming(config: NodeConfig): Promise<void> {
  return waitForMembers(
    config,
    "all standbys to stream",
    (members) => members.every((member) => isOpenPrimary(member) || member.state === "streaming"),
  );
}

/** Hands the stopped server's data directory to the node. Does nothing if that has been done. */
export async function takeOverData(
  record: AdoptionRecord,
  files: AdoptionFiles,
  end: ShutdownCheckpoint,
): Promise<void> {
  continueAs(record.user);
  const { dataDir } = (await files.config()).node;
  const agentDir = join(dataDir, "ha");
  if (await isManaged(agentDir)) return;
  const node = await files.enterNode(record.user);
  const marker = join(node.workDir, TAKEOVER_MARKER);
  if (await pathExists(marker)) return;

  await replaceSettings(node);
  await markDirectory(dataDir);
  if (record.name !== record.plan.primary.name) {
    await initStandbyState(node.instance, agentDir, end);
  } else if (record.source.kind === "remote") {
    await new SourceReplica(node, record.source).leaveRecovery();
  }
  await writePrivateFile(marker, "");
}

/** Starts the node unless it is running: as a service if possible, and otherwise as a detached process. */
export async function startNode(files: AdoptionFiles): Promise<StepOutput<"start">> {
  if (await usesPgraftService(files.directory)) {
    await systemctl("enable", "--now", PGRAFT_SERVICE);
    return { isService: true };
  }

  const config = await files.config();
  if (!await isNodeRunning(config.node.dataDir)) {
    // The node must inherit neither PGPASSWORD nor a PGRAFT_ setting that the dry run has not checked.
    const env = Object.fromEntries(Object.entries(Deno.env.toObject()).filter(([name]) => !name.startsWith("PG")));
    await startDetached([...ownCommand(), "serve", "--config", files.configFile], {
      logFile: files.path(NODE_LOG_FILE),
      env,
    });
  }
  return { isService: false };
}

/** Waits until the primary has passed its barrier and accepts connections. */
export async function waitForPrimary({ user, source }: AdoptionRecord, files: AdoptionFiles): Promise<void> {
  continueAs(user);
  const timeoutMs = source.kind === "local" ? SINGLE_NODE_START_MS : undefined;
  await waitForMembers(
    await files.config(),
    "the primary to open",
    (members) => members.some(isOpenPrimary),
    timeoutMs,
  );
}

/** Cleans up after a successful adoption. Returns join tokens if the cluster has only one node. */
export async function cleanUp(record: AdoptionRecord, files: AdoptionFiles): Promise<StepOutput<"tidy">> {
  const node = await files.enterNode(record.user);
  if (record.source.kind === "patroni") await cleanUpAfterPatroni(node, record);
  if (record.source.kind === "remote") {
    await destroyPath(node.workDir, { kind: "scratch" });
    await waitForStreaming(node.config);
  }
  return { tokens: record.plan.standbys.length === 0 ? await firstJoinTokens(node.config) : [] };
}

/**
 * Removes pgraft's files from the node's directory, on a rollback. Unknown subdirectories stay, because they may hold
 * the data directory, a tablespace or backups. So do the keys of those backups.
 */
export async function clearNodeDirectory({ user }: AdoptionRecord, files: AdoptionFiles): Promise<void> {
  continueAs(user);
  const { dataDir } = (await files.config()).node;
  for (const name of await listNames(dataDir)) {
    const path = join(dataDir, name);
    const { isDirectory, isSymlink } = await Deno.lstat(path);
    const isRemovable = isDirectory || isSymlink ? NODE_FOLDERS.includes(name) : name !== BACKUP_KEYS_FILE;
    if (isRemovable) await destroyPath(path, { kind: "operator", command: "pgraft adopt --undo" });
  }
}

/**
 * Creates the agent's state for an adopted standby, unless it has one.
 *
 * The standby holds exactly the WAL from which the adopted primary starts epoch 1, so it gets the state of a clone in
 * that epoch. It cannot bootstrap the cluster, and does not count until it is registered (R3).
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
