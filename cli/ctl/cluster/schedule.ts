import { parseDurationMs, parseTimestamp } from "../../../base/mod.ts";
import type { BodyFor } from "../../../server/api/mod.ts";
import type { JobJson } from "../../../server/ha/schemas.ts";
import type { ChangeJson } from "../../../server/platform/http/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure, EXIT } from "../../framework/failure.ts";
import { flagOption, requiredArgument, valueOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType, valueType } from "../../framework/value_types.ts";
import { currentAuthor } from "../config/changes.ts";
import { formatCell, formatUtc, tableLines } from "../output.ts";
import { CONFIRM_OPTIONS, ctlCommand, type CtlSession } from "../session.ts";
import { followWork } from "../status.ts";

const JOB_TYPE = valueType(
  "JOB",
  "switchover, restart or a job's number",
  (text) => /^(?:switchover|restart|\d+)$/.exec(text)?.[0],
  ["switchover", "restart"],
);

const TIME_OF_DAY = /^([01]?\d|2[0-3]):([0-5]\d)$/;

const START_TIME_TYPE = valueType("WHEN", "a time such as 03:00, +2h or 2027-01-31T03:00+01:00", parseStartTime);

/** The options of a command that can be scheduled. */
export const SCHEDULE_OPTIONS = {
  at: valueOption(
    START_TIME_TYPE,
    `Have the cluster do it later, at ${START_TIME_TYPE.allowed}; without a zone, this machine's applies`,
  ),
  wait: flagOption("With --at: wait for the end, until --timeout"),
  ...CONFIRM_OPTIONS,
};

async function fetchJobs({ client }: CtlSession): Promise<readonly JobJson[]> {
  return (await client.call("GET /v1/schedule")).jobs;
}

function hasEnded({ state }: JobJson): boolean {
  return state !== "waiting" && state !== "running";
}

/** The line of a confirmation that names the time, if there is one. */
export function startTimeLines(atMs: number | null): string[] {
  return atMs === null ? [] : [`This happens at ${formatUtc(atMs)}.`];
}

/** Hands a job to the cluster. Waits for its end if it starts at once, or if `wait` is set. */
export async function submitJob(
  session: CtlSession,
  body: BodyFor<"POST /v1/schedule">,
  wait: boolean,
  onDone = (job: JobJson): Promise<void> => session.printSuccess(job, escapeLine(job.text)),
): Outcome {
  const job = await session.client.call(
    "POST /v1/schedule",
    { body: { ...body, author: currentAuthor(session) } },
    "pgraft ctl job list",
  );
  const name = `Job ${job.id}`;
  const hint = `pgraft ctl job list shows it; pgraft ctl job cancel ${job.id} cancels it`;
  if (job.at_ms !== null && !wait) {
    return await session.printSuccess(
      job,
      `${name}, ${escapeLine(job.what)}, starts at ${formatUtc(job.at_ms)}\n${hint}`,
    );
  }
  const ended = await followWork(session, {
    name,
    hint,
    look: async () => {
      const now = (await fetchJobs(session)).find(({ id }) => id === job.id) ?? job;
      return hasEnded(now) ? { text: "", result: now } : { text: now.text, result: null };
    },
  });
  if (ended.state !== "done") {
    throw commandFailure(
      `${name} has not finished. ${ended.text}`,
      ...ended.nodes.map((id) => `${session.nameOf(id)} was restarted before that`),
      "pgraft ctl status shows the cluster as it is now",
    );
  }
  await onDone(ended);
}

/** Resolves to Unix milliseconds, given the current time; null means now. */
type StartTime = (now: Date) => number | null;

/** Returns the next (1) or the last (-1) moment at which this machine's clock shows a time such as `03:00`. */
export function timeOfDay(now: Date, text: string, direction: 1 | -1): number {
  const [hours, minutes, seconds = 0] = text.split(":").map(Number);
  const inDays = (days: number): number =>
    new Date(now.getFullYear(), now.getMonth(), now.getDate() + days, hours, minutes, seconds).getTime();
  const isAhead = inDays(0) > now.getTime();
  return inDays(isAhead === (direction === 1) ? 0 : direction);
}

/** Parses the value of `--at`; null if it is invalid. */
export function parseStartTime(text: string): StartTime | null {
  if (text === "now") return () => null;
  if (/^\+.*[a-z]$/.test(text)) {
    const delayMs = parseDurationMs(text.slice(1), { unit: "s" });
    return delayMs === null ? null : (now) => now.getTime() + delayMs;
  }
  if (TIME_OF_DAY.test(text)) return (now) => timeOfDay(now, text, 1);
  const atMs = parseTimestamp(text);
  return atMs === null ? null : () => atMs;
}

function describeChange(id: string, answer: ChangeJson): string {
  switch (answer.state) {
    case "committed":
      return "The change was committed; any work that it started continues (pgraft ctl status)";
    case "begun":
      return "The change was started: pgraft ctl nodes list shows whether it was applied";
    case "refused":
      return `The change was refused and had no effect: ${formatCell(answer.why)}`;
    case "cancelled":
      return "The change was cancelled: it was not applied, and never will be";
    case "over":
      return "The change is too old for its outcome to be known, and can no longer be applied: check the current state";
    default:
      return `The change is unknown and may still be applied: pgraft ctl raft change ${id} --cancel prevents that`;
  }
}

async function printChange(session: CtlSession, id: string, cancels: boolean): Outcome {
  const answer = await session.client.call(`${cancels ? "DELETE" : "GET"} /v1/changes/:id`, { id });
  await session.print(answer, escapeLine(describeChange(id, answer)));
  const isKnown = !["unknown", "begun", "over"].includes(answer.state);
  return isKnown ? EXIT.ok : EXIT.unknown;
}

export const CHANGE_COMMAND: CliCommand = ctlCommand({
  path: "ctl raft change",
  aliases: ["ctl change"],
  summary: "Look up or cancel a change whose outcome is unknown",
  about: [
    "A command that can't know whether its change happened prints the change's ID and exits with 4. " +
    "The cluster remembers the last 100 000 changes that had an idempotency key. pgraft ctl always sends one.",
  ],
  examples: {
    "pgraft ctl raft change 3f0c6a52-6f0e-4f0c-9d0c-2f8f2f5f7a11": "Check whether the change was applied",
    "pgraft ctl raft change 3f0c6a52-6f0e-4f0c-9d0c-2f8f2f5f7a11 --cancel":
      "Cancel the change, unless it was already applied",
  },
  options: { cancel: flagOption("Cancel the change, unless it is committed") },
  args: { id: requiredArgument(textType("ID"), "The change ID that the failed command printed") },
  run: ({ args: { id }, options: { cancel } }, session) => printChange(session, id, cancel),
});

export const SCHEDULE_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl job",
    heading: "Administer",
    summary: "Scheduled and running switchovers and restarts",
    examples: { "pgraft ctl job list": "List them" },
  },
  ctlCommand({
    path: "ctl job list",
    aliases: ["ctl schedule"],
    summary: "List scheduled and running switchovers and restarts, and how the last ended",
    about: [
      "switchover --at and restart --at add a job. The leader runs one at a time. " +
      "A job fails if the cluster is paused at its time, or if it is delayed by 10 minutes.",
    ],
    examples: { "pgraft ctl job list": "See whether last night's restart has worked" },
    run: async (_call, session) => {
      const jobs = await fetchJobs(session);
      const rows = jobs.map((
        { id, at_ms: atMs, what, state },
      ) => [String(id), atMs === null ? "at once" : formatUtc(atMs), state, what]);
      const notes = jobs.map(({ id, author, text }) => escapeLine(`${id}, by ${author}${text && `: ${text}`}`));
      const lines = [...tableLines(["JOB", "START", "STATE", "WHAT"], rows, session.paint), "", ...notes];
      await session.print({ jobs }, jobs.length === 0 ? "Nothing is scheduled" : lines.join("\n"));
    },
  }),
  ctlCommand({
    path: "ctl job cancel",
    summary: "Cancel scheduled switchovers or restarts, or the rest of a rolling restart",
    examples: {
      "pgraft ctl job cancel switchover": "Cancel all scheduled switchovers",
      "pgraft ctl job cancel 412": "Cancel one job",
    },
    options: { ...CONFIRM_OPTIONS, yes: flagOption("Has no effect: it does not ask") },
    args: { what: requiredArgument(JOB_TYPE, JOB_TYPE.allowed) },
    run: async ({ options: { dryRun }, args: { what } }, session) => {
      const ids = /^\d/.test(what)
        ? [Number(what)]
        : (await fetchJobs(session)).filter((job) => job.kind === what && !hasEnded(job)).map(({ id }) => id);
      const warning = ids.map((id) => `Job ${id} is cancelled unless it has ended.`);
      if (!await session.mayProceed({ yes: true, dryRun }, warning)) return;
      const jobs: JobJson[] = [];
      for (const id of ids) jobs.push(await session.client.call("DELETE /v1/schedule/:id", { id }));
      const lines = jobs.map(({ id, text }) => escapeLine(`Job ${id}: ${text}`));
      await session.printSuccess({ jobs }, lines.join("\n") || `No ${what} is scheduled`);
    },
  }),
];
