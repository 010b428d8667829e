/**
 * Coordinates `pgraft adopt`. It runs on one machine, and changes the members only through the steps in `member/`.
 *
 * The source is a Patroni cluster, a single server on this machine ("local"), or a server on another machine
 * ("remote"), which the members first replicate as plain standbys. The sequence is the same for all three:
 *
 * 1. Each member gets its configuration files.
 * 2. The source shuts down cleanly, at a checkpoint that every member has.
 * 3. Each node takes over its data directory, and pgraft starts.
 *
 * The primary's machine durably records a single decision: to start pgraft, or to roll back. So neither a command that
 * was killed nor two concurrent ones can do both.
 *
 * @module
 */
import { endOf, formatLsn, formatRoundedBytes, type Lsn, messageOf, pause, systemClock } from "../../base/mod.ts";
import type { ShutdownCheckpoint } from "../../pg/instance/mod.ts";
import { generateClusterSecret } from "../members/credentials/secret.ts";
import { type AdoptionDraft, draftAdoption } from "./plan.ts";
import type { AdoptionRequest } from "./request.ts";
import type { AdoptionMember, AdoptionPlan, AdoptionRecord, StepInput, StepName, StepOutput } from "./messages.ts";
import { fromAllMembers, type MemberSteps } from "./transport.ts";

const PROGRESS_EVERY_MS = 2000;
/** The most WAL that a standby may have left to replay at a cut-over. Replaying it adds to the downtime. */
const MAX_LAG_BYTES = 64 * 2 ** 20;
const ROLLBACK_RESULTS = {
  patroni: "Patroni runs the cluster as before",
  local: "PostgreSQL runs as before, without pgraft",
  remote: "The copies and their slots are removed",
};
const NOT_OPENED = "Nothing has opened, and the source can be started again";
const READ_POSITION =
  'pg_controldata on the source must say "shut down", and prints it as "Latest checkpoint location"';

/** The result of a command: the standbys stream from a remote source, or the new cluster accepts connections. */
export type AdoptionOutcome =
  | { readonly kind: "streaming" }
  | {
    readonly kind: "open";
    readonly plan: AdoptionPlan;
    readonly tokens: readonly string[];
    readonly isService: boolean;
  };

/** How an attempt reaches the members and the operator. */
export interface AdoptionPorts extends MemberSteps {
  /** Prints a line of progress. Must not fail, even if the terminal was closed. */
  say(line: string): Promise<void>;
  /** An abort rolls back after the current step, unless the decision to start pgraft has been made. */
  readonly signal: AbortSignal;
}

function withAdvice(cause: unknown, advice: string): Error {
  return new Error(`${messageOf(cause)}\n${advice}`, { cause });
}

/** Returns a rejection handler that rethrows the error with a line of advice appended. */
function rethrowWithAdvice(advice: string): (cause: unknown) => never {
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

/** One attempt at an adoption. Its errors have a line each for what failed, the current state, and what to do. */
export class Adoption {
  readonly #transport: MemberSteps;
  readonly #say: AdoptionPorts["say"];
  readonly #signal: AbortSignal;
  /** The primary, followed by the standbys. */
  readonly #members: readonly AdoptionMember[];

  constructor(
    ports: AdoptionPorts,
    private readonly plan: AdoptionPlan,
    /** The member on this machine, if it is known. */
    private readonly ownName: string | null = plan.source === "patroni" ? null : plan.primary.name,
  ) {
    this.#transport = ports;
    this.#say = ports.say;
    this.#signal = ports.signal;
    this.#members = [plan.primary, ...plan.standbys];
  }

  /** Loads the attempt that is recorded on this machine. */
  static async recall(ports: AdoptionPorts): Promise<{ readonly adoption: Adoption; readonly record: AdoptionRecord }> {
    const record = await ports.ask(null, "recall", null);
    if (record !== null) return { adoption: new Adoption(ports, record.plan, record.name), record };
    throw new Error("No attempt has left anything on this machine: if one was cut off, run this on the primary");
  }

  /** Runs a step on one member. An error names the member. */
  #runStep<N extends StepName>(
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

  #runStepOnAll<N extends StepName>(
    members: readonly AdoptionMember[],
    step: N,
    input: StepInput<N>,
  ): Promise<StepOutput<N>[]> {
    return fromAllMembers(members.map((member) => this.#runStep(member, step, input)));
  }

  /** Returns the recorded decision, or null if there is none yet. */
  #readDecision(): Promise<StepOutput<"decide">> {
    return this.#runStep(this.plan.primary, "decide", { id: this.plan.id, wanted: null });
  }

  /** Records a decision unless there is one already, and returns the recorded one. */
  #proposeDecision(wanted: ShutdownCheckpoint | "back"): Promise<StepOutput<"decide">> {
    return this.#runStep(this.plan.primary, "decide", { id: this.plan.id, wanted });
  }

  /** Starts the processes of steps ahead of time, to shorten the downtime. */
  #warmUp(members: readonly AdoptionMember[], ...steps: StepName[]): void {
    for (const member of members) {
      for (const step of steps) this.#transport.warmUp(member.name === this.ownName ? null : member, step);
    }
  }

  /** Announces the next phase, or throws if the operator has interrupted the command. */
  async #beginPhase(line: string): Promise<void> {
    this.#signal.throwIfAborted();
    await this.#say(line);
  }

  /** Adopts the source. For a remote source it stops once the standbys stream; {@linkcode cutOver} does the rest. */
  async run(draft: AdoptionDraft, password: string | null): Promise<AdoptionOutcome> {
    const { source, primary, standbys } = this.plan;
    if (source !== "remote") this.#warmUp(this.#members, "keepData", "start");
    if (source === "patroni") {
      this.#warmUp([primary], "stopPrimary", "decide");
      this.#warmUp(standbys, "stopStandby");
    }

    try {
      await this.#writeFiles(draft, password);
    } catch (error) {
      // If the cleanup fails too, report the original error. --undo retries the cleanup, and reports its own.
      const [cleanup] = await Promise.allSettled([this.#removeFiles()]);
      const hint = cleanup.status === "rejected"
        ? `. Remove its files with pgraft adopt --undo on ${primary.name}`
        : "";
      throw withAdvice(error, `This attempt has not touched the source${hint}`);
    }

    switch (source) {
      case "remote":
        return await this.#follow();
      case "patroni":
        return await this.#adoptPatroni();
      case "local":
        try {
          return await this.#adoptLocal();
        } catch (error) {
          throw withAdvice(error, await this.undo().catch(messageOf));
        }
    }
  }

  /** Rolls the attempt back, and returns a sentence that describes the result. */
  async undo(): Promise<string> {
    const { id, source, primary } = this.plan;
    if (source === "local") {
      // A single node can be rolled back even after it has started, because its data directory has every commit.
      await this.#runStep(primary, "requireAlone", { id });
      return await this.#rollBack();
    }

    // The decision is final, so check the source first: if it is lost, a cut-over must remain possible.
    if (source === "remote") await this.#runStep(primary, "requireSource", { id });
    if (await this.#proposeDecision("back") !== "back") {
      throw new Error("The last step has begun, so there is no way back: if it was cut off, run pgraft adopt --finish");
    }
    return await this.#rollBack();
  }

  /**
   * Resumes an interrupted command. It never starts a cut-over that was not already decided.
   *
   * @param sourceLsn A remote source's shutdown checkpoint, as the operator has read it with pg_controldata.
   */
  async finish(sourceLsn: Lsn | null): Promise<AdoptionOutcome> {
    const { id, source, primary } = this.plan;
    const decided = await this.#readDecision();
    if (decided === "back") throw new Error("The attempt is being undone: run pgraft adopt --undo");
    if (source === "local") {
      return await this.#adoptLocal().catch(
        rethrowWithAdvice("PostgreSQL may be down. Mend this and run pgraft adopt --finish again, or run --undo"),
      );
    }
    if (decided === null && source === "remote") return await this.#follow();
    if (decided === null) {
      throw new Error("The attempt has not reached its last step: run pgraft adopt --undo, and start again");
    }
    if (source === "remote") {
      // The source may have been restarted, and have accepted commits, since the command was interrupted.
      if (sourceLsn !== decided.checkpointLsn) {
        throw new Error(
          `Show that the source has not run since the cut-over: give its position as --at LSN. ${READ_POSITION}`,
        );
      }
      await this.#runStep(primary, "requireSourceDown", { id, end: decided, isVouched: true });
    }
    return await this.#rollForward(decided);
  }

  async #requirePendingCutOver(): Promise<void> {
    if (this.plan.source !== "remote" || await this.#readDecision() !== null) {
      throw new Error("No copy is waiting for a cut-over here: see pgraft ctl status");
    }
  }

  /** Returns how far each member has replicated the remote source, as values and as lines of text. */
  async status(): Promise<{ readonly lines: string[]; readonly all: StepOutput<"progress">[] }> {
    await this.#requirePendingCutOver();
    const all = await this.#runStepOnAll(this.#members, "progress", { id: this.plan.id });
    const lines = all.map((progress, index) => `${this.#members[index]?.name} ${formatProgress(progress)}`);
    return { all, lines };
  }

  /** Repeats the preflight checks before a cut-over, because the source may have changed since it was copied. */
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

  /** Prompts the operator to shut the remote source down, waits for that, and starts the cluster. */
  async cutOver({ plan, nodes }: AdoptionDraft): Promise<AdoptionOutcome> {
    const { id, systemId, timeline } = this.plan;
    if (plan.systemId !== systemId || plan.timeline !== timeline) {
      throw new Error(
        "The source has failed over or was restored since it was copied: run pgraft adopt --undo, and start again",
      );
    }
    await this.#requirePendingCutOver();

    this.#warmUp(this.#members, "stopCopy", "keepData", "start");
    await fromAllMembers(nodes.map(({ member, config }) => this.#runStep(member, "configure", { id, config })));
    await this.#runStepOnAll(this.#members, "checkpoint", { id });

    const { all, lines } = await this.status();
    if (!all.every(hasCaughtUp)) {
      throw new Error(
        [...lines, "Not all copies have caught up, so leave the source running: pgraft adopt --finish waits for them"]
          .join("\n"),
      );
    }

    this.#warmUp([this.plan.primary], "requireSourceDown", "decide");
    const end = await this.#awaitShutdown();
    return await this.#completeCutOver(end, { isVouched: false });
  }

  /** Waits for the source's shutdown checkpoint. Unlike other steps, this one is abandoned at once on an interrupt. */
  async #awaitShutdown(): Promise<ShutdownCheckpoint> {
    const { id, primary } = this.plan;
    const prompts: Promise<void>[] = [];
    const shutdown = this.#runStep(primary, "awaitShutdown", { id }, () => {
      prompts.push(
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
      await Promise.all(prompts);
    }
  }

  /** Starts the cluster after a shutdown that no command observed. The operator supplies the checkpoint's LSN. */
  async cutOverAt(checkpointLsn: Lsn): Promise<AdoptionOutcome> {
    const { systemId, timeline, source } = this.plan;
    if (source !== "remote") throw new Error("Only an adoption with --from has a cut-over");
    if (await this.#readDecision() !== null) return await this.finish(checkpointLsn);
    return await this.#completeCutOver({ systemId, timeline, checkpointLsn }, { isVouched: true });
  }

  /** Stops every standby at the source's last record, verifies that the source is still down, and starts pgraft. */
  async #completeCutOver(
    end: ShutdownCheckpoint,
    { isVouched }: { readonly isVouched: boolean },
  ): Promise<AdoptionOutcome> {
    const { id, primary } = this.plan;
    await this.#say(
      `The source has shut down at ${formatLsn(end.checkpointLsn)}. Each member proves that it has that record`,
    );
    await this.#runStepOnAll(this.#members, "stopCopy", { id, end, isVouched }).catch(
      rethrowWithAdvice(`${NOT_OPENED}. Then pgraft adopt --finish lets the copies stream again`),
    );
    try {
      await this.#runStepOnAll(this.#members, "keepData", { id, end });
      await this.#runStep(primary, "requireSourceDown", { id, end, isVouched });
    } catch (error) {
      throw withAdvice(error, `${NOT_OPENED}. Then run pgraft adopt --undo, because the copies can't stream again`);
    }
    await this.#commit(end);
    return await this.#startCommitted(end);
  }

  async #writeFiles({ plan, nodes }: AdoptionDraft, password: string | null): Promise<void> {
    await this.#say("Writing the configuration of each member");
    const secret = generateClusterSecret();
    // The primary comes first, so that only one of two concurrent operators proceeds.
    for (const { member, user, source, config } of nodes) {
      const record = { plan, name: member.name, user, source };
      await this.#runStep(member, "prepare", {
        record,
        config,
        secret,
        password: source.kind === "patroni" ? null : password,
      });
    }
  }

  /** Removes the attempt's files. The primary's record is removed last, so that `--undo` can be repeated there. */
  async #removeFiles(): Promise<void> {
    const { id, primary, standbys } = this.plan;
    await this.#runStepOnAll(this.#members, "clear", { id });
    await this.#runStepOnAll(standbys, "forget", { id });
    await this.#runStep(primary, "forget", { id });
  }

  /** Starts the standbys, and prints their progress until all have caught up. They outlive this command. */
  async #follow(): Promise<AdoptionOutcome> {
    try {
      await this.#runStepOnAll(this.#members, "follow", { id: this.plan.id });
      let shown: readonly string[] = [];
      while (true) {
        this.#signal.throwIfAborted();
        const { all, lines } = await this.status();
        for (const line of lines) {
          if (!shown.includes(line)) await this.#say(line);
        }
        shown = lines;

        if (all.some(({ kind }) => kind === "stopped")) throw new Error("A copy has stopped");
        if (all.every(hasCaughtUp)) return { kind: "streaming" };
        await pause(systemClock(), PROGRESS_EVERY_MS, this.#signal);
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
    await this.#beginPhase("Stopping PostgreSQL and disabling its service: clients wait from here");
    const end = await this.#runStep(primary, "stopServer", { id });
    await this.#runStep(primary, "keepData", { id, end });
    await this.#beginPhase("Starting pgraft");
    return await this.#start(end);
  }

  async #adoptPatroni(): Promise<AdoptionOutcome> {
    const end = await this.#stopPatroni().catch(async (error) => {
      throw withAdvice(error, await this.#rollBack().catch(messageOf));
    });
    await this.#commit(end);
    return await this.#rollForward(end);
  }

  /** Stops Patroni and PostgreSQL on every member. This is reversible: it edits none of PostgreSQL's files. */
  async #stopPatroni(): Promise<ShutdownCheckpoint> {
    const { id, primary, standbys } = this.plan;
    await this.#beginPhase("Pausing Patroni: nothing fails over from here on");
    await this.#runStep(primary, "pause", { id });
    await this.#runStepOnAll(this.#members, "confirmPause", { id });

    await this.#beginPhase("Stopping and disabling Patroni on each member");
    await this.#runStepOnAll(standbys, "stopPatroni", { id });
    // The primary is last, because load balancers drop it once Patroni stops responding to health checks.
    await this.#runStep(primary, "stopPatroni", { id });

    await this.#beginPhase(`Shutting down PostgreSQL on ${primary.name}: clients cannot write`);
    const end = await this.#runStep(primary, "stopPrimary", { id });
    await this.#beginPhase(`Shutting down the standbys at the primary's last record, ${formatLsn(end.checkpointLsn)}`);
    await this.#runStepOnAll(standbys, "stopStandby", { id, end });
    this.#signal.throwIfAborted();
    return end;
  }

  /** Records the decision to start pgraft. This is the point of no return. */
  async #commit(end: ShutdownCheckpoint): Promise<void> {
    const decided = await this.#proposeDecision(end).catch(
      rethrowWithAdvice(
        "PostgreSQL is down on all members. Run pgraft adopt --undo: it goes back, or tells you to finish",
      ),
    );
    if (decided === "back") throw new Error("Somebody has run pgraft adopt --undo meanwhile");
  }

  /** Restores the source. The records are kept until every member has rolled back, so a failure can be retried. */
  async #rollBack(): Promise<string> {
    const { id, source, primary } = this.plan;
    await this.#say("Going back");
    try {
      switch (source) {
        case "patroni":
          await this.#restorePatroni();
          break;
        case "remote":
          await this.#runStepOnAll(this.#members, "removeCopy", { id });
          break;
        case "local":
          await this.#runStep(primary, "releaseServer", { id });
          await this.#runStep(primary, "restoreServer", { id });
          break;
      }
      await this.#removeFiles();
      return ROLLBACK_RESULTS[source];
    } catch (error) {
      throw withAdvice(
        error,
        `The way back is not complete. Mend this, and run pgraft adopt --undo on ${primary.name}`,
      );
    }
  }

  /** Restarts and resumes Patroni. An unreachable standby is reported, but does not keep the others down. */
  async #restorePatroni(): Promise<void> {
    const { id, primary, standbys } = this.plan;
    const restored = standbys.map((standby) => this.#runStep(standby, "restorePatroni", { id }));
    const resume = async (): Promise<void> => {
      await this.#runStep(primary, "restorePatroni", { id });
      await Promise.all(restored.map(endOf));
      await this.#runStep(primary, "resume", { id });
      await this.#say("Patroni has a leader and is not paused");
    };
    await fromAllMembers([resume(), ...restored]);
  }

  async #rollForward(end: ShutdownCheckpoint): Promise<AdoptionOutcome> {
    await this.#runStepOnAll(this.#members, "keepData", { id: this.plan.id, end }).catch(
      rethrowWithAdvice(this.#howToFinish(end)),
    );
    return await this.#startCommitted(end);
  }

  async #startCommitted(end: ShutdownCheckpoint): Promise<AdoptionOutcome> {
    await this.#say("Starting pgraft on each member: this is the last step, with no way back");
    return await this.#start(end).catch(rethrowWithAdvice(this.#howToFinish(end)));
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
    const [started] = await this.#runStepOnAll(this.#members, "start", { id, end });
    await this.#runStep(primary, "awaitOpen", { id });
    await this.#say("The primary has passed its first barrier: clients can write");
    const [tidied] = await this.#runStepOnAll(this.#members, "tidy", { id });
    return { kind: "open", plan, tokens: tidied?.tokens ?? [], isService: started?.isService ?? false };
  }
}
