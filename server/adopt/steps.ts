/** What each step of `pgraft adopt` does on a member. Every step can be repeated. */
import { join } from "node:path";
import * as v from "valibot";
import {
  currentUserAndGroup,
  destroyPath,
  listNames,
  messageOf,
  ownCommand,
  pathExists,
  quoteLiteral,
  randomIdentity,
  readTextFileIfExists,
  removeIfThere,
  systemRandom,
  writeAll,
  writePrivateFile,
} from "../../base/mod.ts";
import { createDurableState, isManaged } from "../../pg/agent/mod.ts";
import { BACKUP_KEYS_FILE } from "../../pg/backup/archive/mod.ts";
import {
  type Instance,
  listAdoptionProblems,
  makePrivate,
  renameDurably,
  REPLACED_FILES,
  type ShutdownCheckpoint,
} from "../../pg/instance/mod.ts";
import type { MemberJson } from "../ha/schemas.ts";
import { checkHost } from "../members/host_checks.ts";
import { checkPortsAvailable } from "../members/local/ports.ts";
import { firstJoinTokens, loadConfigFile, prepareDataDirectory, requireValidConfig } from "../members/init.ts";
import { queryLocalCluster } from "../members/local_commands.ts";
import { AUTO_TLS_DIRECTORY } from "../platform/config/derived_defaults.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { BACKLOG_DIRECTORY, markDirectory } from "../platform/state/data_directory.ts";
import { isNodeRunning } from "../platform/os/node_lock.ts";
import type { StatePart } from "../platform/state/machine.ts";
import {
  awaitFormerServer,
  disableStartFile,
  ORIGINALS,
  releaseServer,
  requireAlone,
  surveyLocalServer,
} from "./local_server.ts";
import {
  awaitReplay,
  continueAs,
  ForeignServer,
  runOnMember,
  shutDown,
  startDetached,
  waitOnMember,
} from "./machine.ts";
import { checkMember, meetMembers } from "./member_checks.ts";
import {
  type AdoptionRecord,
  type Source,
  type SourceOf,
  STEP_MESSAGES,
  type StepInput,
  type StepName,
  type StepOutput,
} from "./messages.ts";
import { findRunningPatroni, LocalPatroni, patroniSlotName, surveyPatroni } from "./patroni.ts";
import { type AdoptingNode, AdoptionFiles, workDirOf } from "./record.ts";
import { Copy, keepPassword, surveyRemoteServer } from "./remote_server.ts";
import { disableUnit, enableUnit, isOwnService, OWN_SERVICE, systemctl } from "./services.ts";
import { READY_MARK, STEP_REQUEST } from "./transport.ts";

/** In the attempt's directory. It says that the data is the node's. */
const KEPT_FILE = "kept";
/** Beside the configuration, for a node that systemd does not run. */
const NODE_LOG_FILE = "pgraft.log";
/** The folders that a node or an attempt makes in the node's directory. */
const NODE_FOLDERS = ["adoption", "embedded", "ha", "raft", "run", AUTO_TLS_DIRECTORY, BACKLOG_DIRECTORY];
/** A cluster of one has nothing to wait for but its own start, and its clients are waiting. */
const ALONE_OPEN_MS = 60_000;

/** What a step has on its machine. */
interface Here {
  readonly files: AdoptionFiles;
  /** Loads the parts of the replicated state, which take long and are rarely needed. Call it before giving up root. */
  readonly loadParts: () => Promise<readonly StatePart[]>;
}

type Attempt = { readonly id: string };
type Step<I, O> = (input: I, here: Here) => Promise<O>;
type Work<I, O> = (record: AdoptionRecord, here: Here, input: I) => Promise<O>;

async function recordOf({ id }: Attempt, { files }: Here): Promise<AdoptionRecord | null> {
  const record = await files.record();
  return record?.plan.id === id ? record : null;
}

/** Guards a step that only looks or waits, and so must not keep the others out. */
function looking<I extends Attempt, O>(work: Work<I, O>): Step<I, O> {
  return async (input, here) => {
    const record = await recordOf(input, here);
    if (record === null || await here.files.decision() === "back") throw new Error("This attempt was undone");
    if (await pathExists(here.files.configFile)) return await work(record, here, input);
    throw new Error("The attempt was cut off while it wrote its files: run pgraft adopt --undo, and start again");
  };
}

/** Guards a forward step, which must not run late, after this member has gone back. */
function forward<I extends Attempt, O>(work: Work<I, O>): Step<I, O> {
  return async (input, here) => {
    using _lock = await here.files.lock();
    return await looking(work)(input, here);
  };
}

/** Guards a step of the way back: there is nothing to undo on a member that the attempt has not reached. */
function back(work: Work<Attempt, void>): Step<Attempt, void> {
  return async (input, here) => {
    using _lock = await here.files.lock();
    const record = await recordOf(input, here);
    if (record === null) return;
    // A cluster of one can give its server back. `requireAlone` checks that it still is one.
    if (await here.files.decide("back", record.source.kind === "local") !== "back") {
      throw new Error("The last step has begun, so there is no way back");
    }
    if (await pathExists(here.files.configFile)) await work(record, here, input);
  };
}

function sourceOf<K extends Source["kind"]>({ source }: AdoptionRecord, kind: K): SourceOf<K> {
  if (source.kind !== kind) {
    throw new Error("This step is for another kind of source: install one version of pgraft on all members");
  }
  return source as SourceOf<K>;
}

/** Becomes the node's user. False if the attempt was cut off before it made its directory. */
async function hasWorkDir({ user }: AdoptionRecord, files: AdoptionFiles): Promise<boolean> {
  continueAs(user);
  return await pathExists(workDirOf(await files.config()));
}

function openPatroni(record: AdoptionRecord): Promise<LocalPatroni> {
  return LocalPatroni.open(sourceOf(record, "patroni"), record.user);
}

async function openCopy(record: AdoptionRecord, { files }: Here): Promise<Copy> {
  return new Copy(await files.enterNode(record.user), sourceOf(record, "remote"));
}

/** Shuts a primary down, which sends all its WAL to the standbys (T25), and returns where that ends. */
async function stopPrimary({ data }: Instance): Promise<ShutdownCheckpoint> {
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
 * Takes the server's own settings out of its data directory, since they are the cluster's now. They would override
 * later changes, and their includes would keep a clone from starting on another machine.
 */
async function replaceSettings({ instance: { data, files }, workDir }: AdoptingNode): Promise<void> {
  const originals = join(workDir, ORIGINALS);
  if (!await pathExists(originals)) {
    await makePrivate(`${originals}.new`);
    for (const name of REPLACED_FILES) {
      const text = await readTextFileIfExists(data.file(name));
      if (text !== null) await writePrivateFile(join(`${originals}.new`, name), text);
    }
    await renameDurably(`${originals}.new`, originals);
  }
  for (const name of REPLACED_FILES) await removeIfThere(data.file(name));
  // The single-user mode that ends a copy's recovery must have them too.
  await files.writeParameters();
}

function untilMembers(
  config: NodeConfig,
  what: string,
  hold: (members: readonly MemberJson[]) => boolean,
  timeoutMs?: number,
): Promise<void> {
  return waitOnMember(`${what}; see pgraft ctl explain`, async () => {
    const cluster = await queryLocalCluster(config);
    return cluster !== null && hold(cluster.members);
  }, timeoutMs);
}

function isOpenPrimary({ role, open }: MemberJson): boolean {
  return role === "primary" && open === true;
}

/** Sets the tags. Drops Patroni's slots when all members stream: until then they keep the WAL that those need. */
async function tidyAfterPatroni({ config, instance }: AdoptingNode, { plan, name }: AdoptionRecord): Promise<void> {
  // A refused tag must not prevent the other tags or the removal of the slots.
  const tagged = await Promise.allSettled(
    (name === plan.primary.name ? plan.tags : []).map((words) => runOnMember("pgraft", ["ctl", "tags", ...words])),
  );
  await untilAllStream(config);
  const slots = [plan.primary, ...plan.standbys].map((one) => quoteLiteral(patroniSlotName(one.name)));
  try {
    await instance.query(`select pg_catalog.pg_drop_replication_slot(slot_name) from pg_catalog.pg_replication_slots
      where slot_type = 'physical' and not active and slot_name in (${slots.join(", ")})
      and slot_name !~ '^pgraft_[0-9]+$'`);
  } finally {
    await instance.close();
  }
  for (const one of tagged) if (one.status === "rejected") throw one.reason;
}

function untilAllStream(config: NodeConfig): Promise<void> {
  return untilMembers(
    config,
    "all standbys to stream",
    (members) => members.every((one) => isOpenPrimary(one) || one.state === "streaming"),
  );
}

const MEMBER_STEPS: { readonly [N in StepName]: Step<StepInput<N>, StepOutput<N>> } = {
  survey: async (input, { files }) => {
    if (input.kind === "remote") {
      if (input.attempt === null) await files.refuseEarlier();
      return await surveyRemoteServer(files, input, Deno.uid() === 0 ? null : currentUserAndGroup().user);
    }
    await files.refuseEarlier();
    const service = input.service ?? (await isOwnService(files.directory) ? await findRunningPatroni() : null);
    return service === null ? await surveyLocalServer(input) : await surveyPatroni(service);
  },
  check: (input, { files }) => checkMember(files, input),
  meet: meetMembers,
  prepare: async ({ record, config, secret, password }, { files }) => {
    await files.create(record, config, secret);
    using _lock = await files.lock();
    const written = await prepareDataDirectory(files.configFile);
    requireValidConfig(await checkHost(await loadConfigFile(files.configFile), { withSecrets: true }));
    await makePrivate(workDirOf(written));
    const { source } = record;
    if (source.kind === "remote") await keepPassword(workDirOf(written), password);
    // This shortens the shutdown.
    if (source.kind === "local") {
      await new ForeignServer(written.postgresql.binDir ?? "", source.connection, password).query("checkpoint");
    }
  },

  // Patroni then neither fails over nor stops PostgreSQL when it exits.
  pause: forward(async (record) => void await (await openPatroni(record)).send("PATCH", "/config", { pause: true })),
  confirmPause: forward(async (record) => await (await openPatroni(record)).confirmPause(record.plan)),
  stopPatroni: forward(async (record, { files }) => {
    await disableUnit(sourceOf(record, "patroni"));
    checkPortsAvailable(await files.config());
  }),
  stopPrimary: forward(async ({ user }, { files }) => {
    const { instance } = await files.enterNode(user);
    const end = await stopPrimary(instance);
    if (await instance.wal.newestTimeline() === end.timeline) return end;
    throw new Error(`pg_wal has the history of a timeline after ${end.timeline}: switch over once, and try again`);
  }),
  stopStandby: forward(async (record, { files }, { end }) => {
    const local = await openPatroni(record);
    await awaitReplay(await local.server(), end);
    await shutDown(local.binDir, local.dataDir);
    await (await files.enterNode(record.user)).instance.bootstrap.adoptStandby(end, { isDryRun: true });
  }),
  restorePatroni: back(async (record) => {
    await enableUnit(sourceOf(record, "patroni"));
    await (await openPatroni(record)).restart(record.plan);
  }),
  resume: back(async (record) => await (await openPatroni(record)).resume()),

  stopServer: forward(async (record, { files }) => {
    // Once pgraft may run, the server in the directory is its own.
    const decided = await files.decision();
    if (decided !== null && decided !== "back") return decided;
    const source = sourceOf(record, "local");
    if (source.unit) await disableUnit(source.unit);
    const { instance } = await files.enterNode(record.user);
    const end = await stopPrimary(instance);
    await disableStartFile(source);
    return end;
  }),
  requireAlone: async (input, here) => {
    const record = await recordOf(input, here);
    if (record === null || !await pathExists(here.files.configFile) || await here.files.decision() === "back") return;
    const parts = await here.loadParts();
    continueAs(record.user);
    await requireAlone(await here.files.config(), record.plan, parts);
  },
  releaseServer: back(async (record, { files, loadParts }) => {
    const parts = await loadParts();
    if (await isOwnService(files.directory)) await systemctl("disable", "--now", OWN_SERVICE);
    if (await hasWorkDir(record, files)) {
      await releaseServer(await files.enterNode(record.user), sourceOf(record, "local"), record.plan, parts);
    }
  }),
  restoreServer: back(async (record, { files }) => {
    const source = sourceOf(record, "local");
    if (source.unit) await enableUnit(source.unit);
    continueAs(record.user);
    await awaitFormerServer(await files.config(), source);
  }),

  follow: forward(async (record, { files }) => {
    const node = await files.enterNode(record.user);
    if (await pathExists(join(node.workDir, ORIGINALS))) {
      throw new Error(
        "A cut-over has taken this copy, so it can't stream again: run pgraft adopt --cut-over --at LSN, or --undo",
      );
    }
    await new Copy(node, sourceOf(record, "remote")).follow();
  }),
  progress: looking(async (record, here) => await (await openCopy(record, here)).progress()),
  configure: forward(({ user }, { files }, { config }) => files.replaceConfig(user, config)),
  checkpoint: looking(async (record, here) => await (await openCopy(record, here)).checkpoint()),
  awaitShutdown: looking(async (record, here) => {
    const { systemId, timeline } = record.plan;
    const copy = await openCopy(record, here);
    return { systemId, timeline, checkpointLsn: await copy.awaitShutdown(() => writeAll(Deno.stderr, READY_MARK)) };
  }),
  stopCopy: forward(async (record, { files }, { end, isVouched }) => {
    const node = await files.enterNode(record.user);
    const copy = new Copy(node, sourceOf(record, "remote"));
    const proven = join(node.workDir, "proven");
    // Once the copy is taken, its files no longer show where it was.
    if (!await pathExists(join(node.workDir, ORIGINALS))) {
      await copy.stopAt(end);
      await writePrivateFile(proven, String(end.checkpointLsn));
    } else if (await readTextFileIfExists(proven) !== String(end.checkpointLsn)) {
      throw new Error(
        "An earlier cut-over has taken this copy at another position: run pgraft adopt --undo, and start again",
      );
    }
    await copy.requireSourceDown(isVouched);
  }),
  requireSourceDown: looking(async (record, here, { isVouched }) =>
    await (await openCopy(record, here)).requireSourceDown(isVouched)
  ),
  requireSource: async (input, here) => {
    const record = await recordOf(input, here);
    if (record === null || !await pathExists(here.files.configFile) || await here.files.decision() !== null) return;
    if (await hasWorkDir(record, here.files)) {
      await (await openCopy(record, here)).requireSource(record.plan);
    }
  },
  removeCopy: back(async (record, here) => {
    if (await hasWorkDir(record, here.files)) {
      await (await openCopy(record, here)).remove(record.plan);
    }
  }),

  // The primary's record is written first and removed last, and only by an attempt that went back.
  decide: async (input, here) => {
    using _lock = await here.files.lock();
    return await recordOf(input, here) === null ? "back" : await here.files.decide(input.wanted);
  },
  // Makes the stopped server's data this node's copy.
  keepData: forward(async (record, { files }, { end }) => {
    continueAs(record.user);
    if (await isManaged(join((await files.config()).node.dataDir, "ha"))) return;
    const node = await files.enterNode(record.user);
    if (await pathExists(join(node.workDir, KEPT_FILE))) return;
    await replaceSettings(node);
    await markDirectory(node.config.node.dataDir);
    if (record.name !== record.plan.primary.name) {
      await keepAdoptedStandby(node.instance, join(node.config.node.dataDir, "ha"), end);
    } else if (record.source.kind === "remote") await new Copy(node, record.source).leaveRecovery();
    await writePrivateFile(join(node.workDir, KEPT_FILE), "");
  }),
  start: forward(async (_record, { files }, { end }) => {
    await files.decide(end);
    const isService = await isOwnService(files.directory);
    if (isService) await systemctl("enable", "--now", OWN_SERVICE);
    else if (!await isNodeRunning((await files.config()).node.dataDir)) {
      // Neither the source's password nor a setting that the dry run has not seen.
      const env = Object.fromEntries(Object.entries(Deno.env.toObject()).filter(([name]) => !name.startsWith("PG")));
      await startDetached([...ownCommand(), "serve", "--config", files.configFile], {
        logFile: files.path(NODE_LOG_FILE),
        env,
      });
    }
    return { isService };
  }),
  // Waits until a primary has passed its barrier.
  awaitOpen: looking(async ({ user, source }, { files }) => {
    continueAs(user);
    const timeoutMs = source.kind === "local" ? ALONE_OPEN_MS : undefined;
    await untilMembers(
      await files.config(),
      "the primary to open",
      (members) => members.some(isOpenPrimary),
      timeoutMs,
    );
  }),
  tidy: looking(async (record, { files }) => {
    const node = await files.enterNode(record.user);
    if (record.source.kind === "patroni") await tidyAfterPatroni(node, record);
    if (record.source.kind === "remote") {
      await destroyPath(node.workDir, { kind: "scratch" });
      await untilAllStream(node.config);
    }
    return { tokens: record.plan.standbys.length === 0 ? await firstJoinTokens(node.config) : [] };
  }),
  recall: (_input, { files }) => files.record(),
  // Another folder is the data directory, or may hold a tablespace or backups, which also need their keys.
  clear: back(async ({ user }, { files }) => {
    continueAs(user);
    const { dataDir } = (await files.config()).node;
    for (const name of await listNames(dataDir)) {
      const path = join(dataDir, name);
      const { isDirectory, isSymlink } = await Deno.lstat(path);
      const isOwn = isDirectory || isSymlink ? NODE_FOLDERS.includes(name) : name !== BACKUP_KEYS_FILE;
      if (isOwn) await destroyPath(path, { kind: "operator", command: "pgraft adopt --undo" });
    }
  }),
  forget: async (input, here) => {
    await back(() => Promise.resolve())(input, here);
    if (await recordOf(input, here) !== null) await here.files.remove();
  },
};

function isStepName(name: string): name is StepName {
  return Object.hasOwn(STEP_MESSAGES, name);
}

function runStep<N extends StepName>(step: N, input: unknown, here: Here): Promise<StepOutput<N>> {
  return MEMBER_STEPS[step](v.parse(STEP_MESSAGES[step][0], input), here);
}

/** Runs the step that `connectMembers` has sent, and returns the line to answer with. */
export async function answerStep(request: string, ownVersion: string, loadParts: Here["loadParts"]): Promise<string> {
  try {
    const { version, directory, step, input } = v.parse(STEP_REQUEST, JSON.parse(request));
    if (version !== ownVersion || !isStepName(step)) {
      throw new Error(`It has pgraft ${ownVersion}: install ${version} on all members`);
    }
    return JSON.stringify({ output: await runStep(step, input, { files: new AdoptionFiles(directory), loadParts }) });
  } catch (error) {
    return JSON.stringify({ error: messageOf(error) });
  }
}

/**
 * Makes a standby's data the copy of a node that has never run. It holds exactly the WAL from which the adopted primary
 * starts epoch 1, so it gets the state of a clone in that epoch. It cannot found the cluster, and counts for nothing
 * until it is registered (R3). Does nothing for a node that has a state.
 */
async function keepAdoptedStandby(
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
