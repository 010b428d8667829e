import { formatLsn, messageOf } from "../../../base/mod.ts";
import type { ShutdownCheckpoint } from "../../../pg/instance/mod.ts";
import { generateClusterSecret } from "../../members/secret.ts";
import type { SettingTexts } from "../../platform/config/report.ts";
import type { TakeoverPlan } from "./machine.ts";
import { planTakeover, type TakeoverDraft } from "./plan.ts";
import { askOverSsh, fromAllMembers, type RunMemberStep } from "./steps.ts";

const IS_BACK = "Patroni runs the cluster as before";

/** Options of {@linkcode createTakeover}. */
interface TakeoverOptions {
  /** The SSH command, as a shell reads it. */
  readonly ssh: string;
  /** The version that all members must have. */
  readonly version: string;
  /** Shows progress, and never fails. */
  readonly say: (line: string) => Promise<void>;
  /** Leads back to Patroni, unless the last step has begun. */
  readonly signal: AbortSignal;
}

/** What `pgraft adopt` can do. The lines of an error say what failed, what is so now, and what to do. */
interface Takeover {
  /** Checks all members and describes the plan. Nothing changes before `run`. */
  plan(
    service: string | null,
    given: SettingTexts,
  ): Promise<{ readonly text: string; run(): Promise<void> }>;
  undo(): Promise<void>;
  finish(): Promise<void>;
}

function formatDraft({ nodes, notes }: TakeoverDraft): string {
  return [
    "Members:",
    ...nodes.map(({ member: { name, host }, config: { settings } }, at) =>
      `  node ${settings["node.id"]}: ${name} (${host}), ${
        at === 0 ? "primary" : "standby"
      }, keeps ${settings["postgresql.data_dir"]}`
    ),
    "Not carried over:",
    ...notes.map((note) => `  ${note}`),
  ].join("\n");
}

/** Directs a takeover from this member. */
export function createTakeover(options: TakeoverOptions): Takeover {
  const ports = { ...options, ask: askOverSsh(options) };
  return {
    plan: async (service, given) => {
      const draft = await planTakeover(ports.ask, service, given);
      return { text: formatDraft(draft), run: () => runTakeover(ports, draft) };
    },
    undo: () => undoTakeover(ports),
    finish: () => finishTakeover(ports),
  };
}

/** What the directing process works with. */
interface TakeoverPorts {
  readonly ask: RunMemberStep;
  /** Shows progress. It must not fail, even when the terminal is gone. */
  readonly say: (line: string) => Promise<void>;
  /** Ends the attempt after the running step, unless the last one has begun. */
  readonly signal: AbortSignal;
}

function withAdvice(cause: unknown, advice: string): Error {
  return new Error(`${messageOf(cause)}\n${advice}`, { cause });
}

async function writeFiles(
  { ask, say }: TakeoverPorts,
  { plan, nodes }: TakeoverDraft,
): Promise<void> {
  await say("Writing /etc/pgraft on each member");
  const secret = generateClusterSecret();
  // The primary comes first, so that of two operators only one gets further.
  for (const { member, patroni, config } of nodes) {
    await ask(member, "prepare", {
      record: { plan, name: member.name, patroni },
      config,
      secret,
    });
  }
}

async function removeFiles(
  ask: RunMemberStep,
  { id, primary, standbys }: Omit<TakeoverPlan, "tags">,
): Promise<void> {
  await fromAllMembers(standbys.map((one) => ask(one, "forget", { id })));
  await ask(primary, "forget", { id });
}

/** Every step up to the last. None changes a file of PostgreSQL, beyond shutting it down. */
async function stopEverything(
  { ask, say, signal }: TakeoverPorts,
  plan: TakeoverPlan,
): Promise<ShutdownCheckpoint> {
  const { id, primary, standbys } = plan;
  const all = [primary, ...standbys];
  const begin = async (line: string): Promise<void> => {
    signal.throwIfAborted();
    await say(line);
  };
  await begin("Pausing Patroni: nothing fails over from here on");
  await ask(primary, "pause", { id });
  await fromAllMembers(all.map((one) => ask(one, "confirmPause", { id })));
  await begin("Stopping and disabling Patroni on each member");
  await fromAllMembers(standbys.map((one) => ask(one, "stopPatroni", { id })));
  // Load balancers drop the primary when its checks stop.
  await ask(primary, "stopPatroni", { id });
  await begin(
    `Shutting down PostgreSQL on ${primary.name}: clients cannot write`,
  );
  const end = await ask(primary, "stopPrimary", { id });
  await begin(
    `Shutting down the standbys at the primary's last record, ${
      formatLsn(end.checkpointLsn)
    }`,
  );
  await fromAllMembers(
    standbys.map((one) => ask(one, "stopStandby", { id, end })),
  );
  signal.throwIfAborted();
  return end;
}

/** A standby that cannot be asked does not keep the others down. The records stay until it is back too. */
async function goBack(
  { ask, say }: TakeoverPorts,
  { id, primary, standbys }: TakeoverPlan,
): Promise<void> {
  await say("Going back to Patroni");
  const restored = standbys.map((one) => ask(one, "restore", { id }));
  const resume = async (): Promise<void> => {
    await ask(primary, "restore", { id });
    await Promise.allSettled(restored);
    await ask(primary, "resume", { id });
    await say("Patroni has a leader and is not paused");
  };
  try {
    await fromAllMembers([resume(), ...restored]);
    await removeFiles(ask, { id, primary, standbys });
  } catch (error) {
    throw withAdvice(
      error,
      `The way back is not complete. See patronictl list, mend this, and run pgraft adopt --undo on ${primary.name}`,
    );
  }
}

async function goForward(
  { ask, say }: TakeoverPorts,
  { id, primary, standbys }: TakeoverPlan,
  end: ShutdownCheckpoint,
): Promise<void> {
  await say(
    "Starting pgraft on each member: this is the last step, with no way back",
  );
  try {
    // The cluster is founded only when all nodes run (R34), so no standby can come too late for epoch 1.
    await fromAllMembers([
      ask(primary, "start", { id }),
      ...standbys.map(async (one) => {
        await ask(one, "keepStandby", { id, end });
        await ask(one, "start", { id });
      }),
    ]);
    await ask(primary, "awaitOpen", { id });
    await say("The primary has passed its first barrier: clients can write");
    await fromAllMembers(
      [primary, ...standbys].map((one) => ask(one, "tidy", { id })),
    );
  } catch (error) {
    throw withAdvice(
      error,
      "Do not start Patroni. Mend this, and run pgraft adopt --finish",
    );
  }
}

/**
 * Takes the cluster over, or goes back to Patroni if anything fails before the last step.
 *
 * @throws {Error} With lines that say what failed, what is so now, and what to do.
 */
export async function runTakeover(
  ports: TakeoverPorts,
  draft: TakeoverDraft,
): Promise<void> {
  const { plan } = draft;
  await writeFiles(ports, draft).catch(async (error) => {
    const left = await removeFiles(ports.ask, plan).then(
      () => "",
      () =>
        `. Remove its files with pgraft adopt --undo on ${plan.primary.name}`,
    );
    throw withAdvice(error, `This attempt has not touched Patroni${left}`);
  });
  const end = await stopEverything(ports, plan).catch(async (error) => {
    throw withAdvice(
      error,
      await goBack(ports, plan).then(() => IS_BACK, messageOf),
    );
  });
  const decided = await ports.ask(plan.primary, "decide", {
    id: plan.id,
    wanted: end,
  }).catch((error) => {
    throw withAdvice(
      error,
      "PostgreSQL is down on all members. Run pgraft adopt --undo: it goes back, or tells you to finish",
    );
  });
  if (decided === "back") {
    throw new Error(
      "Somebody has run pgraft adopt --undo meanwhile: see patronictl list",
    );
  }
  await goForward(ports, plan, end);
}

async function recallPlan({ ask }: TakeoverPorts): Promise<TakeoverPlan> {
  const record = await ask(null, "recall", null);
  if (record !== null) return record.plan;
  throw new Error(
    "No attempt has left anything on this machine: if one was cut off, run this on the primary",
  );
}

/** Goes back to Patroni after an attempt was cut off before its last step. */
async function undoTakeover(ports: TakeoverPorts): Promise<void> {
  const plan = await recallPlan(ports);
  if (
    await ports.ask(plan.primary, "decide", { id: plan.id, wanted: "back" }) !==
      "back"
  ) {
    throw new Error(
      "The last step has begun, so there is no way back: if it was cut off, run pgraft adopt --finish",
    );
  }
  await goBack(ports, plan);
}

/** Completes a last step that was cut off. */
async function finishTakeover(ports: TakeoverPorts): Promise<void> {
  const plan = await recallPlan(ports);
  const decided = await ports.ask(plan.primary, "decide", {
    id: plan.id,
    wanted: null,
  });
  if (decided === null || decided === "back") {
    throw new Error(
      "The attempt has not reached its last step: run pgraft adopt --undo, and start again",
    );
  }
  await goForward(ports, plan, decided);
}
