import { join } from "node:path";
import * as v from "valibot";
import {
  formatHostPort,
  formatLsn,
  messageOf,
  quoteLiteral,
  randomIdentity,
  systemClock,
  systemRandom,
} from "../../../base/mod.ts";
import { createDurableState, isManaged } from "../../../pg/agent/mod.ts";
import {
  createInstance,
  findBinaries,
  type Instance,
  runCommand,
  type ShutdownCheckpoint,
} from "../../../pg/instance/mod.ts";
import { instanceOptions, reportAdoption } from "../../ha/local_postgres.ts";
import type { MemberJson } from "../../ha/schemas.ts";
import { checkHost, checkPortsAvailable } from "../../members/host_checks.ts";
import { queryLocalCluster } from "../../members/local_commands.ts";
import { loadConfiguration } from "../../platform/config/load.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { loadSettingTexts } from "../../platform/config/report.ts";
import { readFileIfThere } from "../../platform/config/secret_file.ts";
import { HTTP_LISTENER_LIMITS } from "../../platform/http/connection_table.ts";
import { listenHttp1 } from "../../platform/http/listener.ts";
import { markDirectory } from "../../platform/os/data_directory.ts";
import {
  continueAs,
  MEMBER_WAIT_MS,
  requireValidConfig,
  runOnMember,
  STEP_MESSAGES,
  type StepInput,
  type StepName,
  type StepOutput,
  type TakeoverMember,
  type TakeoverRecord,
  waitOnMember,
} from "./machine.ts";
import { disablePatroni, enablePatroni, LocalPatroni, OWN_SERVICE, systemctl } from "./patroni.ts";
import {
  checkMember,
  decideOnce,
  loadWrittenConfig,
  lockTakeoverRecord,
  patroniSlotName,
  readServerFacts,
  readTakeoverRecord,
  removeTakeoverFiles,
  surveyMember,
  writeTakeoverFiles,
} from "./survey.ts";

/** Several rounds of Patroni's loop. */
const PATRONI_WAIT_MS = 90_000;
const STATUS = v.object({ pause: v.optional(v.boolean(), false) });
/** Clients wait meanwhile, so it is better to abort the attempt than to wait longer. */
const REPLAY_TIMEOUT_MS = 30_000;
const STOP_TIMEOUT_S = 120;
const MEET_TIMEOUT_MS = 30_000;
const CALL_TIMEOUT_MS = 3000;
const STEP_TIMEOUT_MS = 2 * MEMBER_WAIT_MS;
const AS_ROOT = '[ "$(id -u)" = 0 ] && exec pgraft adopt-step; exec sudo -n pgraft adopt-step';
const REQUEST = v.object({ version: v.string(), step: v.string(), input: v.unknown() });
const ANSWER = v.object({ error: v.optional(v.string()), output: v.optional(v.unknown()) });

async function leaderOf(local: LocalPatroni): Promise<string | null> {
  const { members } = await local.cluster();
  return members.find(({ role }) => role === "leader")?.name ?? null;
}

async function instanceOf(config: NodeConfig): Promise<Instance> {
  const binaries = await findBinaries(config.postgresql.binDir);
  return createInstance(instanceOptions(config, { binaries, log: () => {} }));
}

/** Unlike the agent's stop, this never kills: only a clean shutdown is of use. */
async function shutDown({ binDir, dataDir }: LocalPatroni, instance: Instance): Promise<void> {
  await runOnMember(join(binDir, "pg_ctl"), ["stop", "--mode=fast", `--timeout=${STOP_TIMEOUT_S}`, "-D", dataDir]);
  // pg_ctl returns when the PID file is gone, a moment before the last process.
  await waitOnMember(
    "all processes, also shells, to leave the data directory",
    () => Promise.resolve(!instance.processes.isOccupied()),
    REPLAY_TIMEOUT_MS,
  );
}

function untilMembers(
  config: NodeConfig,
  what: string,
  hold: (members: readonly MemberJson[]) => boolean,
): Promise<void> {
  return waitOnMember(`${what}; see pgraft ctl explain`, async () => {
    const cluster = await queryLocalCluster(config);
    return cluster !== null && hold(cluster.members);
  });
}

function isOpenPrimary({ role, open }: MemberJson): boolean {
  return role === "primary" && open === true;
}

type Attempt = { readonly id: string };
type Work<I, O> = (record: TakeoverRecord, input: I) => Promise<O>;

async function withRecord<O>({ id }: Attempt, run: (record: TakeoverRecord | null) => Promise<O>): Promise<O> {
  using _lock = await lockTakeoverRecord();
  const record = await readTakeoverRecord();
  return await run(record?.plan.id === id ? record : null);
}

/** Guards a forward step, which must not run late, after this member has rolled back. */
function forward<I extends Attempt, O>(work: Work<I, O>): (input: I) => Promise<O> {
  return (input) =>
    withRecord(input, async (record) => {
      if (record === null || await decideOnce(null) === "back") throw new Error("This attempt was undone");
      return await work(record, input);
    });
}

/** Guards a rollback step: there is nothing to undo on a member that the attempt has not reached. */
function back(work: Work<Attempt, void>): (input: Attempt) => Promise<void> {
  return (input) =>
    withRecord(input, async (record) => {
      if (record === null) return;
      if (await decideOnce("back") !== "back") throw new Error("The last step has begun, so there is no way back");
      await work(record, input);
    });
}

/** What each step does on a member. */
const MEMBER_STEPS: { readonly [N in StepName]: (input: StepInput<N>) => Promise<StepOutput<N>> } = {
  survey: surveyMember,
  check: checkMember,
  meet: meetMembers,
  prepare: async (input) => {
    await writeTakeoverFiles(input);
    const written = await loadConfiguration({ args: [], env: {}, readFile: readFileIfThere });
    requireValidConfig(await checkHost(requireValidConfig(written), { withSecrets: true }));
  },
  // Patroni then neither fails over nor stops PostgreSQL when it exits.
  pause: forward(async ({ patroni }) => {
    const local = await LocalPatroni.open(patroni);
    await local.send("PATCH", "/config", { pause: true });
  }),
  // Waits until this member obeys the pause, and checks that the plan still holds.
  confirmPause: forward(async ({ patroni, plan, name }) => {
    const local = await LocalPatroni.open(patroni);
    await waitOnMember("Patroni to pause", async () => (await local.get(STATUS, "/patroni")).pause, PATRONI_WAIT_MS);
    // This shortens the shutdown.
    await local.query("checkpoint");
    const facts = await readServerFacts(local);
    const { members } = await local.cluster();
    const hasRole = name === plan.primary.name ? facts.is_primary : facts.is_following;
    if (hasRole && members.length === plan.standbys.length + 1) return;
    throw new Error("Its role or the list of members has changed: try again when the cluster has settled");
  }),
  stopPatroni: forward(async ({ patroni }) => {
    await disablePatroni(patroni);
    checkPortsAvailable(await loadWrittenConfig());
  }),
  // Shuts the primary down, which sends all its WAL to the standbys (T25), and returns where that ends.
  stopPrimary: forward(async ({ patroni }) => {
    const local = await LocalPatroni.open(patroni);
    const config = await loadWrittenConfig();
    const instance = await instanceOf(config);
    await shutDown(local, instance);
    const { isOk, text } = await reportAdoption(config);
    const data = await instance.data.inspect();
    if (!isOk || data.kind !== "present") throw new Error(text.replaceAll("\n", " "));
    const { systemId, timeline, checkpointLsn } = data;
    if (await instance.wal.newestTimeline() === timeline) return { systemId, timeline, checkpointLsn };
    throw new Error(`pg_wal has the history of a timeline after ${timeline}: switch over once, and try again`);
  }),
  // Shuts a standby down once it has replayed all of the primary's WAL, and checks that it can be adopted.
  stopStandby: forward(async ({ patroni }, { end }) => {
    const local = await LocalPatroni.open(patroni);
    const instance = await instanceOf(await loadWrittenConfig());
    const sql = `select pg_catalog.pg_last_wal_replay_lsn() > '${formatLsn(end.checkpointLsn)}'`;
    await waitOnMember(
      "the standby to replay the primary's last record",
      async () => await local.query(sql) === "t",
      REPLAY_TIMEOUT_MS,
    );
    await shutDown(local, instance);
    await instance.bootstrap.adoptStandby(end, { isDryRun: true });
  }),
  // The primary's record is written first and removed last, and only by an attempt that rolled back.
  decide: (input) => withRecord(input, async (record) => record === null ? "back" : await decideOnce(input.wanted)),
  // Makes the stopped standby's data this node's copy.
  keepStandby: forward(async ({ patroni }, { end }) => {
    await decideOnce(end);
    continueAs(patroni.user);
    const config = await loadWrittenConfig();
    await markDirectory(config.node.dataDir);
    await keepAdoptedStandby(await instanceOf(config), join(config.node.dataDir, "ha"), end);
  }),
  start: forward(async () => {
    await systemctl("enable", "--now", OWN_SERVICE);
  }),
  // Waits until a primary has passed its barrier.
  awaitOpen: forward(async ({ patroni }) => {
    continueAs(patroni.user);
    await untilMembers(await loadWrittenConfig(), "the primary to open", (members) => members.some(isOpenPrimary));
  }),
  // Sets the tags. Drops Patroni's slots when all members stream: until then they keep the WAL that those need.
  tidy: forward(async ({ patroni, plan, name }) => {
    continueAs(patroni.user);
    const config = await loadWrittenConfig();
    // A refused tag must not prevent the other tags or the removal of the slots.
    const tagged = await Promise.allSettled(
      (name === plan.primary.name ? plan.tags : []).map((words) => runOnMember("pgraft", ["ctl", "tags", ...words])),
    );
    await untilMembers(
      config,
      "all standbys to stream",
      (members) => members.every((one) => isOpenPrimary(one) || one.state === "streaming"),
    );
    const slots = [plan.primary, ...plan.standbys].map((one) => quoteLiteral(patroniSlotName(one.name)));
    const instance = await instanceOf(config);
    try {
      await instance.query(`select pg_catalog.pg_drop_replication_slot(slot_name) from pg_catalog.pg_replication_slots
        where slot_type = 'physical' and not active and slot_name in (${slots.join(", ")})
        and slot_name !~ '^pgraft_[0-9]+$'`);
    } finally {
      await instance.close();
    }
    for (const one of tagged) if (one.status === "rejected") throw one.reason;
  }),
  recall: readTakeoverRecord,
  // Starts Patroni again, and has it start PostgreSQL in the role that it had.
  restore: back(async ({ patroni, plan, name }) => {
    await enablePatroni(patroni);
    const local = await LocalPatroni.open(patroni);
    await waitOnMember("Patroni to start PostgreSQL", async () => {
      const { pause } = await local.cluster();
      // Without a pause, Patroni does what is needed.
      if (!pause) return true;
      if (await local.query("select 1").then(() => true, () => false)) return true;
      // Never start a second primary beside one that an operator has promoted.
      if (name === plan.primary.name && (await leaderOf(local) ?? name) !== name) return true;
      await local.send("POST", "/restart", {});
      return true;
    }, PATRONI_WAIT_MS);
  }),
  // Ends the pause, but only under a leader: a race for the lock could promote a standby that is behind.
  resume: back(async ({ patroni }) => {
    const local = await LocalPatroni.open(patroni);
    if (!(await local.cluster()).pause) return;
    await waitOnMember("Patroni to have a leader", async () => await leaderOf(local) !== null, PATRONI_WAIT_MS);
    await local.send("PATCH", "/config", { pause: null });
  }),
  forget: back(removeTakeoverFiles),
};

/**
 * Proves that all members reach each other on Raft's port, which Patroni did not use. Otherwise a firewall would show
 * only when there is no way back. All members run this at once.
 */
async function meetMembers({ id, settings }: StepInput<"meet">): Promise<void> {
  const { node, cluster, raft, postgresql } = requireValidConfig(await loadSettingTexts(settings)).config;
  continueAs(postgresql.osUser);
  const others = cluster.members.filter((member) => member.id !== node.id);
  const unheard = new Set(others.map((member) => `/${id}/${member.id}`));
  const server = await listenHttp1({
    where: raft.listen,
    limits: HTTP_LISTENER_LIMITS,
    clock: systemClock(),
    handler: ({ url }) => {
      unheard.delete(new URL(url).pathname);
      return new Response(`${id}/${node.id}`, { headers: { connection: "close" } });
    },
  });
  try {
    await Promise.all(others.map((member) => {
      const address = formatHostPort(member.address);
      return waitOnMember(`an answer from ${address}; open that port between the members`, async () => {
        const response = await fetch(`http://${address}/${id}/${node.id}`, {
          signal: AbortSignal.timeout(CALL_TIMEOUT_MS),
        });
        return await response.text() === `${id}/${member.id}`;
      }, MEET_TIMEOUT_MS);
    }));
    await waitOnMember(
      `the others to reach port ${raft.listen.port}`,
      () => Promise.resolve(unheard.size === 0),
      MEET_TIMEOUT_MS,
    );
  } finally {
    await server.shutdown();
  }
}

/** Runs a step on a member, or with null on this machine. An error names the member. */
export type RunMemberStep = <N extends StepName>(
  member: TakeoverMember | null,
  step: N,
  input: StepInput<N>,
) => Promise<StepOutput<N>>;

/** SSH must never prompt, and must detect a dead member within seconds. */
const SSH_OPTIONS = ["BatchMode=yes", "ConnectTimeout=10", "ServerAliveInterval=5"].flatMap((option) => ["-o", option]);

async function send(host: string | null, ssh: string, request: unknown): Promise<unknown> {
  const line = host === null ? [AS_ROOT] : [`exec ${ssh} "$@"`, "sh", ...SSH_OPTIONS, host, AS_ROOT];
  // Ctrl-C does not reach the child, so a step that has begun runs to its end.
  const { code, stdout, stderr } = await runCommand("sh", ["-c", ...line], {
    timeoutMs: STEP_TIMEOUT_MS,
    stdin: JSON.stringify(request),
    env: Deno.env.toObject(),
    directory: Deno.cwd(),
  });
  // A login script may print something first.
  const last = stdout.trim().split("\n").at(-1) ?? "";
  if (code !== 0 || !last.startsWith("{")) {
    const said = stderr.trim().replaceAll(/\s+/g, " ") || `exit code ${code}`;
    throw new Error(`It cannot be asked (${said}). It needs pgraft, and root or sudo without a password`);
  }
  const { error, output } = v.parse(ANSWER, JSON.parse(last));
  if (error !== undefined) throw new Error(error);
  return output;
}

/** Runs steps through SSH, and directly for a member whose address this machine has. */
export function askOverSsh(ssh: string, version: string): RunMemberStep {
  const own = new Set([Deno.hostname(), ...Deno.networkInterfaces().map(({ address }) => address)]);
  return async (member, step, input) => {
    const host = member === null || own.has(member.host) ? null : member.host;
    try {
      return v.parse(STEP_MESSAGES[step][1], await send(host, ssh, { version, step, input }));
    } catch (cause) {
      throw new Error(`${member?.name ?? "This machine"}: ${messageOf(cause)}`, { cause });
    }
  };
}

/** Waits for all members, also if some fail, and throws with a line for each failure. */
export async function fromAllMembers<T>(asked: readonly Promise<T>[]): Promise<T[]> {
  const failures = (await Promise.allSettled(asked)).flatMap((one) =>
    one.status === "rejected" ? [messageOf(one.reason)] : []
  );
  if (failures.length > 0) throw new Error(failures.join("\n"));
  return await Promise.all(asked);
}

function isStepName(name: string): name is StepName {
  return Object.hasOwn(STEP_MESSAGES, name);
}

function runStep<N extends StepName>(step: N, input: unknown): Promise<StepOutput<N>> {
  return MEMBER_STEPS[step](v.parse(STEP_MESSAGES[step][0], input));
}

/** Runs the step that {@linkcode askOverSsh} has sent, and returns the line to answer with. */
export async function answerStep(request: string, ownVersion: string): Promise<string> {
  try {
    const { version, step, input } = v.parse(REQUEST, JSON.parse(request));
    if (version !== ownVersion || !isStepName(step)) {
      throw new Error(`It has pgraft ${ownVersion}: install ${version} on all members`);
    }
    return JSON.stringify({ output: await runStep(step, input) });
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
