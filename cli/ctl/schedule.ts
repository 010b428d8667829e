import {
  parseDurationMs,
  parsedValue,
  type ValueType,
} from "../../base/mod.ts";
import {
  JOB_RESPONSE,
  type JobJson,
  SCHEDULE_RESPONSE,
} from "../../server/ha/schemas.ts";
import {
  type CliCommand,
  flagOption,
  type OptionSpec,
  requiredArgument,
  valueOption,
} from "../command.ts";
import { CommandFailure, escapeLine, EXIT } from "../io.ts";
import { CONFIRM_OPTIONS, mayProceed } from "./change.ts";
import { currentAuthor } from "./config_changes.ts";
import { formatUtc, tableLines } from "./output.ts";
import {
  ctlCommand,
  type CtlSession,
  printResult,
  printSuccess,
} from "./session.ts";
import { followWork } from "./status.ts";

const SCHEDULE: CliCommand = ctlCommand({
  path: "ctl schedule",
  summary:
    "List scheduled and running switchovers and restarts, and how the last ended",
  about: [
    "switchover --at and restart --at add a job. The leader runs one at a time. " +
    "A job fails if the cluster is paused at its time, or if it is delayed by 10 minutes.",
  ],
  examples: [{
    line: "pgraft ctl schedule",
    does: "See whether last night's restart has worked",
  }],
  options: {},
  args: {},
  run: async (_call, session) => {
    const jobs = await fetchJobs(session);
    const rows = jobs.map((
      { id, at_ms: atMs, what, state },
    ) => [
      String(id),
      atMs === null ? "at once" : formatUtc(atMs),
      state,
      what,
    ]);
    const notes = jobs.map(({ id, author, text }) =>
      escapeLine(`${id}, by ${author}${text && `: ${text}`}`)
    );
    const lines = [
      ...tableLines(["JOB", "START", "STATE", "WHAT"], rows, session.paint),
      "",
      ...notes,
    ];
    await printResult(
      session,
      { jobs },
      jobs.length === 0 ? "Nothing is scheduled" : lines.join("\n"),
    );
    return EXIT.ok;
  },
});

const FLUSH: CliCommand = ctlCommand({
  path: "ctl flush",
  summary:
    "Cancel scheduled switchovers or restarts, or the rest of a rolling restart",
  examples: [{
    line: "pgraft ctl flush switchover",
    does: "Cancel all scheduled switchovers",
  }, { line: "pgraft ctl flush 412", does: "Cancel one job" }],
  options: {
    ...CONFIRM_OPTIONS,
    yes: flagOption({ help: "Has no effect: flush does not ask" }),
  },
  args: {
    what: requiredArgument({
      placeholder: "JOB",
      allowed: "switchover, restart or a job's number",
      offer: ["switchover", "restart"],
      parse: (text) =>
        parsedValue(/^(?:switchover|restart|\d+)$/.exec(text)?.[0]),
    }, "switchover, restart or a job's number"),
  },
  run: async ({ options: { dryRun }, args: { what } }, session) => {
    const ids = /^\d/.test(what)
      ? [Number(what)]
      : (await fetchJobs(session)).filter((job) =>
        job.kind === what && !hasEnded(job)
      ).map(({ id }) => id);
    if (
      !await mayProceed(
        session,
        { yes: true, dryRun },
        ids.map((id) => `Job ${id} is cancelled unless it has ended.`),
      )
    ) return EXIT.ok;
    const jobs: JobJson[] = [];
    for (const id of ids) {
      jobs.push(
        await session.client.call(JOB_RESPONSE, {
          method: "DELETE",
          path: `/v1/schedule/${id}`,
          isIdempotent: true,
        }),
      );
    }
    const lines = jobs.map(({ id, text }) => escapeLine(`Job ${id}: ${text}`));
    await printSuccess(
      session,
      { jobs },
      lines.join("\n") || `No ${what} is scheduled`,
    );
    return EXIT.ok;
  },
});

/** The commands that list and cancel jobs. */
export const SCHEDULE_COMMANDS: readonly CliCommand[] = [SCHEDULE, FLUSH];

const TIME_OF_DAY = /^([01]?\d|2[0-3]):([0-5]\d)$/;
const TIMESTAMP =
  /^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|[+-]\d\d(?::?\d\d)?)?$/;

const START_TIME_TYPE: ValueType<StartTime> = {
  placeholder: "WHEN",
  allowed: "a time such as 03:00, +2h or 2027-01-31T03:00+01:00",
  parse: (text) => parsedValue(parseStartTime(text)),
};

/** `--at`. */
const AT_OPTION: OptionSpec<StartTime | null> = valueOption(
  START_TIME_TYPE,
  {
    help:
      `Have the cluster do it later, at ${START_TIME_TYPE.allowed}; without a zone, this machine's applies`,
  },
);

/** The options of a command that can be scheduled. */
export const SCHEDULE_OPTIONS = {
  at: AT_OPTION,
  wait: flagOption({ help: "With --at: wait for the end, until --timeout" }),
  ...CONFIRM_OPTIONS,
};

async function fetchJobs({ client }: CtlSession): Promise<readonly JobJson[]> {
  return (await client.get(SCHEDULE_RESPONSE, "/v1/schedule")).jobs;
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
  body: object,
  wait: boolean,
): Promise<number> {
  const job = await session.client.call(JOB_RESPONSE, {
    method: "POST",
    path: "/v1/schedule",
    body: { ...body, author: currentAuthor(session) },
    isIdempotent: false,
    checkCommand: "pgraft ctl schedule",
  });
  const name = `Job ${job.id}`;
  const hint =
    `pgraft ctl schedule shows it; pgraft ctl flush ${job.id} cancels it`;
  if (job.at_ms !== null && !wait) {
    await printSuccess(
      session,
      job,
      `${name}, ${escapeLine(job.what)}, starts at ${
        formatUtc(job.at_ms)
      }\n${hint}`,
    );
    return EXIT.ok;
  }
  const ended = await followWork(session, {
    name,
    hint,
    look: async () => {
      const now = (await fetchJobs(session)).find(({ id }) => id === job.id) ??
        job;
      return hasEnded(now)
        ? { text: "", result: now }
        : { text: now.text, result: null };
    },
  });
  if (ended.state !== "done") {
    throw new CommandFailure(
      `${name} has not finished. ${ended.text}`,
      EXIT.failure,
      [
        ...ended.nodes.map((id) => `Node ${id} was restarted before that`),
        "pgraft ctl status shows the cluster as it is now",
      ],
    );
  }
  await printSuccess(session, ended, escapeLine(ended.text));
  return EXIT.ok;
}

/** Returns a time in Unix milliseconds, given the present; null for at once. */
type StartTime = (now: Date) => number | null;

function nextTimeOfDay(now: Date, hours: number, minutes: number): number {
  const onDay = (day: number): number =>
    new Date(now.getFullYear(), now.getMonth(), day, hours, minutes).getTime();
  const today = onDay(now.getDate());
  return today > now.getTime() ? today : onDay(now.getDate() + 1);
}

/** Parses the value of `--at`; null if it is no time. */
export function parseStartTime(text: string): StartTime | null {
  if (text === "now") return () => null;
  if (/^\+.*[a-z]$/.test(text)) {
    const delayMs = parseDurationMs(text.slice(1), { unit: "s" });
    return delayMs === null ? null : (now) => now.getTime() + delayMs;
  }
  const [, hours, minutes] = TIME_OF_DAY.exec(text) ?? [];
  if (hours) return (now) => nextTimeOfDay(now, Number(hours), Number(minutes));
  const atMs = parseTimestamp(text);
  return atMs === null ? null : () => atMs;
}

/** Parses a date with a time; null if it is none. Without a zone, this machine's applies. */
export function parseTimestamp(text: string): number | null {
  const [, day, time, zone = ""] = TIMESTAMP.exec(text) ?? [];
  const atMs = Date.parse(
    `${day}T${time}${zone.length === 3 ? `${zone}:00` : zone}`,
  );
  // Date.parse() takes 30 February for a day in March.
  return day && !Number.isNaN(atMs) &&
      new Date(day).toISOString().startsWith(day)
    ? atMs
    : null;
}
