/**
 * Coordinates `pgraft adopt` from one member.
 *
 * Every source goes the same way: each member gets its files, the source stops at a checkpoint that all members have,
 * the data becomes the nodes', and pgraft starts. The primary's machine records the one decision between that start and
 * the way back, so a command that was killed, or two at once, can't do both.
 *
 * @module
 */
import { endOf, formatLsn, formatRoundedBytes, type Lsn, messageOf, pause, systemClock } from "../../base/mod.ts";
import type { ShutdownCheckpoint } from "../../pg/instance/mod.ts";
import { generateClusterSecret } from "../members/secret.ts";
import { type AdoptionDraft, type AdoptionRequest, draftAdoption } from "./plan.ts";
import type { AdoptionMember, AdoptionPlan, AdoptionRecord, StepInput, StepName, StepOutput } from "./messages.ts";
import { fromAllMembers, type MemberSteps } from "./transport.ts";

const PROGRESS_EVERY_MS = 2000;
/** The standbys replay this much while the source is down. */
const MAX_LAG_BYTES = 64 * 2 ** 20;
const AS_BEFORE = {
  patroni: "Patroni runs the cluster as before",
  local: "PostgreSQL runs as before, without pgraft",
  remote: "The copies and their slots are removed",
};
const NOT_OPENED = "Nothing has opened, and the source can be started again";
const READ_POSITION =
  'pg_controldata on the source must say "shut down", and prints it as "Latest checkpoint location"';

/** Where an attempt has got to. */
export type AdoptionOutcome =
  | { readonly kind: "streaming" }
  | {
    readonly kind: "open";
    readonly plan: AdoptionPlan;
    readonly tokens: readonly string[];
    readonly isService: boolean;
  };

function withAdvice(cause: unknown, advice: string): Error {
  return new Error(`${messageOf(cause)}\n${advice}`, { cause });
}

/** For `catch()`: throws the error with the advice. */
function advising(advice: string): (cause: unknown) => never {
  return (cause) => {
    throw withAdvice(cause, advice);
  };
}

function hasCaughtUp(progress: StepOutput<"progress">): boolean {
  return progress.kind === "streaming" && progress.lagBytes <= MAX_LAG_BYTES;
}

function formatProgress(progress: StepOutput<"progress">): string {
  switch (progress.kind) {
    case "copying":
      return `has copied ${formatRoundedBytes(progress.bytes)} of ${formatRoundedBytes(progress.totalBytes)}`;
    case "streaming":
      return `streams, ${formatRoundedBytes(progress.lagBytes)} behind the source`;
    case "starting":
      return `does not stream yet; its log ends with: ${progress.log}`;
    case "stopped":
      return `has stopped; its log ends with: ${progress.log}`;
  }
}

/** One attempt. An error's lines say what failed, the current state, and what to do. */
export class Adoption {
  readonly #transport: MemberSteps;
  /** Shows progress. It must not fail, even when the terminal is gone. */
  readonly #say: (line: string) => Promise<void>;
  /** An abort goes back after the running step, unless the last one has begun. */
  readonly #signal: AbortSignal;
  readonly #all: readonly AdoptionMember[];

  constructor(
    ports: AdoptionPorts,
    private readonly plan: AdoptionPlan,
    /** The member on this machine, if it is known. */
    private readonly ownName: string | null = plan.source === "patroni" ? null : plan.primary.name,
  ) {
    this.#transport = ports;
    this.#say = ports.say;
    this.#signal = ports.signal;
    this.#all = [plan.primary, ...plan.standbys];
  }

  /** Finds the attempt that has left its record on this machine. */
  static async recall(ports: AdoptionPorts): Promise<{ readonly adoption: Adoption; readonly record: AdoptionRecord }> {
    const record = await ports.ask(null, "recall", null);
    if (record !== null) return { adoption: new Adoption(ports, record.plan, record.name), record };
    throw new Error("No attempt has left anything on this machine: if one was cut off, run this on the primary");
  }

  #ask<N extends StepName>(
    member: AdoptionMember,
    step: N,
    input: StepInput<N>,
    onReady?: () => void,
  ): Promise<StepOutput<N>> {
    if (member.name !== this.ownName) return this.#transport.ask(member, step, input, onReady);
    return this.#transport.ask(null, step, input, onReady).catch((cause) => {
      throw new Error(`${member.name}: ${messageOf(cause)}`, { cause });
    });
  }

  #askAll<N extends StepName>(
    members: readonly AdoptionMember[],
    step: N,
    input: StepInput<N>,
  ): Promise<StepOutput<N>[]> {
    return fromAllMembers(members.map((member) => this.#ask(member, step, input)));
  }

  /** Returns the decision in force, which is the wanted one if there was none. Null only asks. */
  #decision(wanted: StepOutput<"decide">): Promise<StepOutput<"decide">> {
    return this.#ask(this.plan.primary, "decide", { id: this.plan.id, wanted });
  }

  /** Prepares the steps during which clients wait. */
  #warmUp(members: readonly AdoptionMember[], ...steps: StepName[]): void {
    for (const member of members) {
      for (const step of steps) this.#transport.warmUp(member.name === this.ownName ? null : member, step);
    }
  }

  async #begin(line: string): Promise<void> {
    this.#signal.throwIfAborted();
    await this.#say(line);
  }

  /** Adopts the source. For a server elsewhere, it goes as far as copies that stream. */
  async run(draft: AdoptionDraft, password: string | null): Promise<AdoptionOutcome> {
    const { source, primary, standbys } = this.plan;
    if (source !== "remote") this.#warmUp(this.#all, "keepData", "start");
    if (source === "patroni") {
      this.#warmUp([primary], "stopPrimary", "decide");
      this.#warmUp(standbys, "stopStandby");
    }
    await this.#writeFiles(draft, password).catch(async (error) => {
      const left = await this.#removeFiles().then(
        () => "",
        () => `. Remove its files with pgraft adopt --undo on ${primary.name}`,
      );
      throw withAdvice(error, `This attempt has not touched the source${left}`);
    });
    if (source === "remote") return await this.#follow();
    const goBack = async (error: unknown): Promise<never> => {
      throw withAdvice(error, await this.undo().catch(messageOf));
    };
    if (source === "local") return await this.#adoptLocal().catch(goBack);
    const end = await this.#stopPatroni().catch(async (error) => {
      throw withAdvice(error, await this.#goBack().catch(messageOf));
    });
    await this.#decide(end);
    return await this.#goForward(end);
  }

  /** Goes back to the source, and returns a sentence that says so. */
  async undo(): Promise<string> {
    const { id, source, primary } = this.plan;
    // The decision is final, and without the source the copies must stay fit for a cut-over.
    if (source === "remote") await this.#ask(primary, "requireSource", { id });
    if (source === "local") await this.#ask(primary, "requireAlone", { id });
    else if (await this.#decision("back") !== "back") {
      throw new Error("The last step has begun, so there is no way back: if it was cut off, run pgraft adopt --finish");
    }
    return await this.#goBack();
  }

  /** Completes what an interrupted command had begun. That is never a cut-over that was not decided. */
  async finish(at: Lsn | null): Promise<AdoptionOutcome> {
    const { id, source, primary } = this.plan;
    const decided = await this.#decision(null);
    if (decided === "back") throw new Error("The attempt is being undone: run pgraft adopt --undo");
    if (source === "local") {
      return await this.#adoptLocal().catch(
        advising("PostgreSQL may be down. Mend this and run pgraft adopt --finish again, or run --undo"),
      );
    }
    if (decided === null && source === "remote") return await this.#follow();
    if (decided === null) {
      throw new Error("The attempt has not reached its last step: run pgraft adopt --undo, and start again");
    }
    if (source === "remote") {
      // The source may have been started, and have taken commits, since the command was cut off.
      if (at !== decided.checkpointLsn) {
        throw new Error(
          `Show that the source has not run since the cut-over: give its position as --at LSN. ${READ_POSITION}`,
        );
      }
      await this.#ask(primary, "requireSourceDown", { id, end: decided, isVouched: true });
    }
    return await this.#goForward(decided);
  }

  async #requireCopies(): Promise<void> {
    if (this.plan.source !== "remote" || await this.#decision(null) !== null) {
      throw new Error("No copy is waiting for a cut-over here: see pgraft ctl status");
    }
  }

  /** Says how far each copy is, one line for each. */
  async status(): Promise<{ readonly lines: string[]; readonly all: StepOutput<"progress">[] }> {
    await this.#requireCopies();
    const all = await this.#askAll(this.#all, "progress", { id: this.plan.id });
    return { all, lines: all.map((one, at) => `${this.#all[at]?.name} ${formatProgress(one)}`) };
  }

  /** Surveys the source again, because it may have changed while the copies streamed. */
  redraft({ source }: AdoptionRecord, request: AdoptionRequest): Promise<AdoptionDraft> {
    const { id, primary, standbys, given, accepted } = this.plan;
    if (source.kind !== "remote" || this.ownName !== primary.name) {
      throw new Error("A cut-over runs on the machine on which pgraft adopt --from ran");
    }
    return draftAdoption(this.#transport.ask, {
      ...request,
      from: { connection: source.connection, standbys: standbys.map(({ host }) => host) },
      given,
      accepted: [...accepted, ...request.accepted],
      address: () => Promise.resolve(primary.host),
      attempt: id,
    });
  }

  /** Has the operator shut the source down, and opens the cluster. */
  async cutOver({ plan, nodes }: AdoptionDraft): Promise<AdoptionOutcome> {
    const { id, systemId, timeline } = this.plan;
    if (plan.systemId !== systemId || plan.timeline !== timeline) {
      throw new Error(
        "The source has failed over or was restored since it was copied: run pgraft adopt --undo, and start again",
      );
    }
    await this.#requireCopies();
    this.#warmUp(this.#all, "stopCopy", "keepData", "start");
    await fromAllMembers(nodes.map(({ member, config }) => this.#ask(member, "configure", { id, config })));
    await this.#askAll(this.#all, "checkpoint", { id });
    const { all, lines } = await this.status();
    if (!all.every(hasCaughtUp)) {
      throw new Error(
        [...lines, "Not all copies have caught up, so leave the source running: pgraft adopt --finish waits for them"]
          .join("\n"),
      );
    }
    this.#warmUp([this.plan.primary], "requireSourceDown", "decide");
    return await this.#takeCopies(await this.#awaitShutdown(), false);
  }

  async #awaitShutdown(): Promise<ShutdownCheckpoint> {
    const { id, primary } = this.plan;
    const told: Promise<void>[] = [];
    const shutdown = this.#ask(primary, "awaitShutdown", { id }, () => {
      told.push(
        this.#say(
          "Now disable the source's service, and shut it down cleanly. pgraft can't fence it: it must never start again",
        ),
      );
    });
    const interrupted = Promise.withResolvers<never>();
    const interrupt = (): void => interrupted.reject(this.#signal.reason);
    this.#signal.addEventListener("abort", interrupt);
    try {
      if (this.#signal.aborted) interrupt();
      return await Promise.race([shutdown, interrupted.promise]);
    } catch (error) {
      throw withAdvice(
        error,
        `${NOT_OPENED}. If it has shut down cleanly, you can instead give its position as --at LSN. ${READ_POSITION}`,
      );
    } finally {
      this.#signal.removeEventListener("abort", interrupt);
      await Promise.all(told);
    }
  }

  /** Opens the cluster after a shutdown that no command has watched. The operator has read its position from the source. */
  async cutOverAt(checkpointLsn: Lsn): Promise<AdoptionOutcome> {
    const { systemId, timeline, source } = this.plan;
    if (source !== "remote") throw new Error("Only an adoption with --from has a cut-over");
    if (await this.#decision(null) !== null) return await this.finish(checkpointLsn);
    return await this.#takeCopies({ systemId, timeline, checkpointLsn }, true);
  }

  async #takeCopies(end: ShutdownCheckpoint, isVouched: boolean): Promise<AdoptionOutcome> {
    const { id, primary } = this.plan;
    await this.#say(
      `The source has shut down at ${formatLsn(end.checkpointLsn)}. Each member proves that it has that record`,
    );
    await this.#askAll(this.#all, "stopCopy", { id, end, isVouched }).catch(
      advising(`${NOT_OPENED}. Then pgraft adopt --finish lets the copies stream again`),
    );
    try {
      await this.#askAll(this.#all, "keepData", { id, end });
      await this.#ask(primary, "requireSourceDown", { id, end, isVouched });
    } catch (error) {
      throw withAdvice(error, `${NOT_OPENED}. Then run pgraft adopt --undo, because the copies can't stream again`);
    }
    await this.#decide(end);
    return await this.#open(end);
  }

  async #writeFiles({ plan, nodes }: AdoptionDraft, password: string | null): Promise<void> {
    await this.#say("Writing the configuration of each member");
    const secret = generateClusterSecret();
    // The primary comes first, so that only one of two concurrent operators proceeds.
    for (const { member, user, source, config } of nodes) {
      const record = { plan, name: member.name, user, source };
      await this.#ask(member, "prepare", {
        record,
        config,
        secret,
        password: source.kind === "patroni" ? null : password,
      });
    }
  }

  async #removeFiles(): Promise<void> {
    const { id, primary, standbys } = this.plan;
    await this.#askAll(this.#all, "clear", { id });
    await this.#askAll(standbys, "forget", { id });
    await this.#ask(primary, "forget", { id });
  }

  /** Starts the copies, and shows their progress until all have caught up. They go on without this command. */
  async #follow(): Promise<AdoptionOutcome> {
    try {
      await this.#askAll(this.#all, "follow", { id: this.plan.id });
      for (let shown: readonly string[] = [];; await pause(systemClock(), PROGRESS_EVERY_MS, this.#signal)) {
        this.#signal.throwIfAborted();
        const { all, lines } = await this.status();
        for (const line of lines) if (!shown.includes(line)) await this.#say(line);
        shown = lines;
        if (all.some(({ kind }) => kind === "stopped")) throw new Error("A copy has stopped");
        if (all.every(hasCaughtUp)) return { kind: "streaming" };
      }
    } catch (error) {
      throw withAdvice(
        error,
        "The source is as it was, but for its slots. pgraft adopt --finish goes on, and --undo calls it off",
      );
    }
  }

  async #adoptLocal(): Promise<AdoptionOutcome> {
    const { id, primary } = this.plan;
    await this.#begin("Stopping PostgreSQL and disabling its service: clients wait from here");
    const end = await this.#ask(primary, "stopServer", { id });
    await this.#ask(primary, "keepData", { id, end });
    await this.#begin("Starting pgraft");
    return await this.#start(end);
  }

  /** Every step up to the last. None changes a file of PostgreSQL, beyond shutting it down. */
  async #stopPatroni(): Promise<ShutdownCheckpoint> {
    const { id, primary, standbys } = this.plan;
    await this.#begin("Pausing Patroni: nothing fails over from here on");
    await this.#ask(primary, "pause", { id });
    await this.#askAll(this.#all, "confirmPause", { id });
    await this.#begin("Stopping and disabling Patroni on each member");
    await this.#askAll(standbys, "stopPatroni", { id });
    // Load balancers drop the primary when its checks stop.
    await this.#ask(primary, "stopPatroni", { id });
    await this.#begin(`Shutting down PostgreSQL on ${primary.name}: clients cannot write`);
    const end = await this.#ask(primary, "stopPrimary", { id });
    await this.#begin(`Shutting down the standbys at the primary's last record, ${formatLsn(end.checkpointLsn)}`);
    await this.#askAll(standbys, "stopStandby", { id, end });
    this.#signal.throwIfAborted();
    return end;
  }

  async #decide(end: ShutdownCheckpoint): Promise<void> {
    const decided = await this.#decision(end).catch(
      advising("PostgreSQL is down on all members. Run pgraft adopt --undo: it goes back, or tells you to finish"),
    );
    if (decided === "back") throw new Error("Somebody has run pgraft adopt --undo meanwhile");
  }

  /** The records stay until every member has gone back. */
  async #goBack(): Promise<string> {
    const { id, source, primary } = this.plan;
    await this.#say("Going back");
    try {
      if (source === "patroni") await this.#restorePatroni();
      if (source === "remote") await this.#askAll(this.#all, "removeCopy", { id });
      if (source === "local") {
        await this.#ask(primary, "releaseServer", { id });
        await this.#ask(primary, "restoreServer", { id });
      }
      await this.#removeFiles();
      return AS_BEFORE[source];
    } catch (error) {
      throw withAdvice(
        error,
        `The way back is not complete. Mend this, and run pgraft adopt --undo on ${primary.name}`,
      );
    }
  }

  /** An unreachable standby does not keep the others down. */
  async #restorePatroni(): Promise<void> {
    const { id, primary, standbys } = this.plan;
    const restored = standbys.map((one) => this.#ask(one, "restorePatroni", { id }));
    const resume = async (): Promise<void> => {
      await this.#ask(primary, "restorePatroni", { id });
      await Promise.all(restored.map(endOf));
      await this.#ask(primary, "resume", { id });
      await this.#say("Patroni has a leader and is not paused");
    };
    await fromAllMembers([resume(), ...restored]);
  }

  async #goForward(end: ShutdownCheckpoint): Promise<AdoptionOutcome> {
    await this.#askAll(this.#all, "keepData", { id: this.plan.id, end }).catch(advising(this.#howToFinish(end)));
    return await this.#open(end);
  }

  async #open(end: ShutdownCheckpoint): Promise<AdoptionOutcome> {
    await this.#say("Starting pgraft on each member: this is the last step, with no way back");
    return await this.#start(end).catch(advising(this.#howToFinish(end)));
  }

  #howToFinish({ checkpointLsn }: ShutdownCheckpoint): string {
    return this.plan.source === "patroni"
      ? "Do not start Patroni. Mend this, and run pgraft adopt --finish"
      : `Do not start the source. Mend this, and run pgraft adopt --finish --at ${formatLsn(checkpointLsn)}`;
  }

  async #start(end: ShutdownCheckpoint): Promise<AdoptionOutcome> {
    const plan = this.plan;
    const { id, primary } = plan;
    // The cluster is bootstrapped only when all nodes run (R34), so no standby can come too late for epoch 1.
    const [started] = await this.#askAll(this.#all, "start", { id, end });
    await this.#ask(primary, "awaitOpen", { id });
    await this.#say("The primary has passed its first barrier: clients can write");
    const [tidied] = await this.#askAll(this.#all, "tidy", { id });
    return { kind: "open", plan, tokens: tidied?.tokens ?? [], isService: started?.isService ?? false };
  }
}

/** How an attempt reaches the members and the operator. */
export interface AdoptionPorts extends MemberSteps {
  say(line: string): Promise<void>;
  readonly signal: AbortSignal;
}
