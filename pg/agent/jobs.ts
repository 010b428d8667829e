import { messageOf, randomIdentity } from "../../base/mod.ts";
import type { Epoch, MemberId } from "../cluster/mod.ts";
import { isJobStale, type Step } from "../policy/mod.ts";
import type { Body } from "./agent_state.ts";
import { loginOf } from "./login.ts";
import { forgetServer, save } from "./standby_steps.ts";

/** How long a rewind may take. */
const REWIND_TIMEOUT_MS = 3_600_000;

/** The delay before a failed job is retried. It doubles with each failure. */
const FIRST_PAUSE_MS = 100;
const MAX_PAUSE_MS = 5000;

/** Creates the database in the background. */
export function beginInitialize(body: Body, attempt: number): void {
  begin(body, { kind: "initialize", epoch: 0 }, async () => {
    const { instance, random, log, adopt } = body.options;
    if (adopt) {
      throw new Error(
        "This node shall adopt a database and has none: set adopt in [cluster] alike on all nodes",
      );
    }
    log("info", "Making a new database with initdb");
    const firstContent = await body.options.firstContent();
    // After a crash, this marks the directory as this node's unfinished work.
    await save(body, { incarnation: null, founding: attempt });
    await instance.initialize({ firstContent });
    const incarnation = randomIdentity(random);
    await instance.writeMark(String(incarnation));
    await save(body, {
      incarnation,
      // The data starts epoch 1, if that is granted.
      epoch: 1,
      upstream: null,
      founding: attempt,
    });
  });
}

/** Adopts the existing database in place. */
export function beginAdopt(body: Body, attempt: number): void {
  begin(body, { kind: "adopt", epoch: 0 }, async () => {
    const { instance, random, log } = body.options;
    const data = await instance.inspect();
    if (data.kind !== "present") throw new Error("There is nothing to adopt");
    log("info", `Adopting the database ${data.systemId}`, { attempt });
    const resumes = body.saved.adopted === data.systemId;
    // Record the adoption first, so that it resumes after a crash.
    await save(body, { incarnation: null, adopted: data.systemId });
    await instance.adopt({ resumes });
    const incarnation = randomIdentity(random);
    await instance.writeMark(String(incarnation));
    await save(body, { incarnation, epoch: 1, upstream: null });
  });
}

/** Takes a new copy of the primary's data; the old one is kept until the new one streams (R4, R29). */
export function beginClone(
  body: Body,
  { epoch, source, lost }: Extract<Step, { kind: "clone" }>,
): void {
  begin(body, { kind: "clone", epoch }, async (signal) => {
    const { instance, ports, random, log } = body.options;
    const state = ports.state();
    const from = copySource(body, epoch) ?? source;
    const address = addressOf(body, from);
    log("info", `Cloning from node ${from}`);
    // Wait for a pending removal, which could otherwise delete the data that this clone sets aside.
    await body.dropEnded;
    body.mayHaveOldData = true;
    if (await hasServer(body)) await instance.stop("fast");
    forgetServer(body);
    if (lost) await noteLoss(body, epoch, lost);
    // The old copy receives no more WAL, but counts until it is replaced (R12).
    await save(body, { upstream: null });
    await instance.clone({
      source: address,
      ...loginOf(body),
      systemId: state.systemId,
      keepOld: true,
      // The directory is about to be replaced and must lose its incarnation (R3).
      beforeReplacing: () =>
        save(body, { incarnation: null, epoch: 0, upstream: null }),
      signal,
      onProgress: (doneBytes, totalBytes) => {
        if (doneBytes !== body.copy?.doneBytes) noteMoved(body);
        body.copy = { doneBytes, totalBytes };
      },
      openBackup: (signal) => ports.openBackup(from, signal),
    });
    const incarnation = randomIdentity(random);
    await instance.writeMark(String(incarnation));
    await save(body, {
      incarnation,
      epoch,
      upstream: null,
      rewound: 0,
      founding: 0,
    });
    body.mustClone = false;
    log("info", `Cloned from node ${from}`);
  });
}

/**
 * A `clonefrom` standby that streams in this epoch and so shares the primary's history. Null if there is none or
 * after a failure: the primary is then the source.
 */
function copySource(
  { options: { ports, id: ownId }, failures }: Body,
  epoch: Epoch,
): MemberId | null {
  if (failures > 0) return null;
  const fit = [...ports.state().members.values()].find(({ id, tags }) =>
    id !== ownId && tags.clonefrom && ports.isStreaming(id, epoch)
  );
  return fit?.id ?? null;
}

/** Rewinds diverged WAL in the background. The incarnation stays (R29). */
export function beginRewind(
  body: Body,
  step: Extract<Step, { kind: "rewind" }>,
): void {
  const { epoch, source, sinceLsn } = step;
  begin(body, { kind: "rewind", epoch }, async (signal) => {
    const { instance, log } = body.options;
    const address = addressOf(body, source);
    log("info", `Rewinding to node ${source}`);
    await instance.stop("fast");
    forgetServer(body);
    await noteLoss(body, epoch, { sinceLsn, from: step.from });
    const result = await instance.rewind({
      ...loginOf(body),
      source: address,
      timeoutMs: REWIND_TIMEOUT_MS,
      signal,
    });
    if (result.kind === "failed") {
      body.rewindFailed = epoch;
      log("warning", `The rewind failed, a clone follows: ${result.why}`);
      return;
    }
    await instance.writeMark(String(body.saved.incarnation));
    // The data is now on the epoch's history: WAL after the fork point comes from the source.
    await save(body, { epoch, upstream: null, rewound: epoch });
    log("info", `Rewound to node ${source}`);
  });
}

/** Aborts a stalled clone or rewind of an earlier epoch (R29). */
export function endStaleJob(body: Body): void {
  const { job, jobAbort, jobMovedAtMs, options: { ports, clock, log } } = body;
  if (job === null || jobAbort.signal.aborted) return;
  const stillMs = clock.nowMs() - jobMovedAtMs;
  if (!isJobStale(ports.state(), job, stillMs)) return;
  log(
    "warning",
    `Ending a ${job.kind} that has stalled: a newer epoch has begun`,
  );
  jobAbort.abort();
}

function noteMoved(body: Body): void {
  body.jobMovedAtMs = body.options.clock.nowMs();
}

function begin(
  body: Body,
  job: NonNullable<Body["job"]>,
  run: (signal: AbortSignal) => Promise<void>,
): void {
  body.job = job;
  body.jobAbort = new AbortController();
  noteMoved(body);
  const signals = [body.stopping.signal, body.jobAbort.signal];
  const ended = run(AbortSignal.any(signals)).then(() => {
    body.failures = 0;
  }).catch((error) => noteJobFailure(body, job.kind, messageOf(error))).finally(
    () => {
      body.job = null;
      body.copy = null;
      body.lookedAtMs = -Infinity;
      body.isViewGood = false;
      body.waker.poke();
    },
  );
  body.jobEnded = ended;
}

/** Schedules a retry with backoff. A repeated error is logged once. */
function noteJobFailure(body: Body, kind: string, failure: string): void {
  const { log, clock } = body.options;
  if (failure !== body.failure) {
    log("warning", `The ${kind} failed: ${failure}`);
  }
  const pauseMs = FIRST_PAUSE_MS * 2 ** Math.min(body.failures, 10);
  body.failures += 1;
  body.failure = failure;
  body.jobRetryAtMs = clock.nowMs() + Math.min(pauseMs, MAX_PAUSE_MS);
}

async function hasServer({ options: { instance } }: Body): Promise<boolean> {
  return await instance.isOccupied();
}

function addressOf(
  { options: { ports } }: Body,
  id: MemberId,
): { host: string; port: number } {
  const member = ports.state().members.get(id);
  if (!member) throw new Error(`Node ${id} is no data member`);
  return { host: member.host, port: member.port };
}

/** Reports the discarded WAL for the history (R29). */
async function noteLoss(
  body: Body,
  epoch: Epoch,
  lost: { sinceLsn: number; from: Epoch },
): Promise<void> {
  const { instance, ports, id, log } = body.options;
  const grant = ports.state().grants.find((one) => one.epoch === lost.from);
  if (!grant) return;
  const given = await instance.countGivenUp(grant.timeline, lost.sinceLsn);
  if (given?.bytes === 0) return;
  const { bytes, commits } = given ?? { bytes: null, commits: null };
  log(
    "warning",
    given
      ? "Discarding WAL that the new primary does not have"
      : "Discarding WAL that the new primary does not have; how much could not be counted",
    { bytes, commits },
  );
  await ports.propose({ type: "gave_up", id, epoch, bytes, commits });
}
