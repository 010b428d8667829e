import { formatRoundedBytes, messageOf } from "../../../base/mod.ts";
import type { BodyFor, ResponseFrom } from "../../../server/api/mod.ts";
import type { ExplainJson, NewPrimaryJson } from "../../../server/ha/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import {
  flagOption,
  optionalArgument,
  optionWithDefault,
  requiredArgument,
  valueOption,
  type Values,
} from "../../framework/options.ts";
import { compact, escapeLine } from "../../framework/text.ts";
import { secondsType } from "../../framework/value_types.ts";
import { ApiFailure } from "../client.ts";
import { formatPhases } from "../postgres.ts";
import {
  CONFIRM_OPTIONS,
  type ConfirmFlags,
  ctlCommand,
  type CtlSession,
  NODE_TYPE,
  resolveNodeNames,
  TARGET_TYPE,
} from "../session.ts";
import { SCHEDULE_OPTIONS, startTimeLines, submitJob } from "./schedule.ts";

/** A node responds within a minute, but a switchover may first have thousands of idle sessions to inspect. */
const TIMEOUTS = { failover: "75s", switchover: "5min" };
const HOUR_MS = 3_600_000;
const POWER_OFF_WARNING = "If the old primary is unreachable, its machine must be powered off. " +
  "Otherwise it may keep accepting writes, and those will be lost";
const HISTORY = "pgraft ctl history";

const timeoutOption = (kind: keyof typeof TIMEOUTS) =>
  optionWithDefault(secondsType("TIME", 1, HOUR_MS), TIMEOUTS[kind], "How long to wait for the new primary", {
    short: "t",
  });

/** Formats the unsealed nodes and uncovered sync rules of a refused failover, one per line. */
function lossHints(session: CtlSession, { problem: { body: { missing = [], rules = [] } } }: ApiFailure): string[] {
  return compact([
    missing.length > 0 && `Not sealed: ${session.nameNodes(missing)}`,
    ...rules.map((rule) => `Would be given up: ${rule}`),
  ]);
}

/** Describes the change of primary from its history record. */
function changeLines(session: CtlSession, answer: NewPrimaryJson): string[] {
  const { record } = answer;
  const phases = formatPhases(record);
  const why = record?.why ?? "";
  return compact([
    `${session.nameOf(answer.primary)} is the primary in epoch ${answer.epoch}`,
    phases !== "" && `Took ${phases}`,
    why !== "" && `Chosen because: ${why}`,
    ...(record?.gave_up ?? []).map((rule) => `Gave up: ${rule}`),
  ]);
}

async function changePrimary(
  session: CtlSession,
  route: "POST /v1/switchover" | "POST /v1/failover",
  body: BodyFor<typeof route>,
): Outcome {
  try {
    const answer = await session.client.call(route, { body }, HISTORY);
    return await session.printSuccess(answer, changeLines(session, answer).map(escapeLine));
  } catch (error) {
    throw error instanceof ApiFailure ? error.with(lossHints(session, error)) : error;
  }
}

/** The warnings that the operator confirms before a failover. */
function warnings(explained: ExplainJson, allowDataLoss: boolean): string[] {
  const away = explained.members.filter((one) => UNSEALABLE.has(one.code));
  return [
    "All sessions of the primary are ended, and another node takes over.",
    ...away.map((one) => one.text),
    ...(allowDataLoss
      ? [
        "Acknowledged commits may be lost for good. Each sync rule below is given up unless",
        "the reachable nodes cover it. Copies that followed such a rule cannot rejoin until they are",
        "rewound or cloned:",
        ...explained.rules.map((rule) => `  ${rule}`),
      ]
      : []),
  ];
}

/** The codes in `/v1/explain` of members that cannot be sealed. */
const UNSEALABLE: ReadonlySet<string> = new Set(["agent_lost", "no_report", "no_data", "not_entered", "not_sealed"]);

const TARGET = optionalArgument(TARGET_TYPE, "The new primary; by default the best standby");

/** `keepsUnlogged` is for a stop after which the same primary goes on. */
export async function surveyLines({ client }: CtlSession, keepsUnlogged = false): Promise<string[]> {
  const { missing, ...survey } = await client.call("POST /v1/router/survey");
  const ending = survey.ending.filter(({ reason }) => !keepsUnlogged || reason !== "unlogged");
  const movable = survey.ending.reduce((sum, one) => sum + (ending.includes(one) ? 0 : one.count), survey.movable);
  const count = ending.reduce((sum, one) => sum + one.count, 0);
  return [
    `Of the routers' sessions on the primary, ${movable} would move and ${count} would end.`,
    ...ending.map((one) => `  ${one.count} × a session that ${one.text}`),
    ...missing.map(({ why }) => `Not counted: ${why}`),
  ];
}

/**
 * Warns of the unlogged tables that a change of primary would empty, and of the databases whose sessions can't move.
 * Only for human-readable output.
 */
export async function moveRiskLines({ client }: CtlSession, { yes, dryRun }: ConfirmFlags): Promise<string[]> {
  if (yes && !dryRun) return [];
  try {
    const pages: ResponseFrom<"GET /v1/router/risks">[] = [];
    for (let from: string | null = ""; from !== null; from = pages.at(-1)?.next ?? null) {
      pages.push(await client.call("GET /v1/router/risks", { from }));
    }
    const unlogged = pages.flatMap((page) => page.unlogged);
    return [
      ...unlogged.length === 0 ? [] : ["These unlogged relations are emptied:"],
      ...unlogged.map(({ database, relation, bytes, cache }) =>
        `  ${relation} in ${database}: ${formatRoundedBytes(bytes)}${cache ? ", a cache" : ""}`
      ),
      ...pages.flatMap((page) => page.obstacles).map(({ database, text }) =>
        `Every session of ${database} ends, because it ${text}.`
      ),
      ...pages.flatMap((page) => page.unexamined).map(({ database, why }) =>
        `${database} was not examined for unlogged relations: ${why}`
      ),
    ];
  } catch (error) {
    return [`Unlogged relations are emptied, and could not be listed: ${messageOf(error)}`];
  }
}

async function switchOver(
  session: CtlSession,
  options: Values<typeof SCHEDULE_OPTIONS>,
  target: number | null,
  leader: number | null,
): Outcome {
  const atMs = options.at?.(session.io.now()) ?? null;
  // This read also moves a responsive node to the front of the list.
  const { primary } = await session.client.cluster();
  // The primary may change while the question is open, or before the scheduled time.
  const from = leader ?? (options.yes && atMs === null ? null : primary?.id ?? null);
  const body = { ...target !== null && { target }, ...from !== null && { from } };
  const job = { kind: "switchover", at_ms: atMs, ...body } as const;
  if (options.dryRun) await session.checkAction(job);
  const fromPrimary = primary ? ` from ${session.nameOf(primary.id)}` : "";
  const lines = [
    `${target === null ? "The best standby" : session.nameOf(target)} takes over${fromPrimary}.`,
    "Sessions move along if they come through a router and can; all others end.",
    ...options.dryRun ? await surveyLines(session) : [],
    ...await moveRiskLines(session, options),
    ...startTimeLines(atMs),
  ];
  if (!await session.mayProceed(options, lines)) return;
  return atMs === null
    ? await changePrimary(session, "POST /v1/switchover", body)
    : await submitJob(session, job, options.wait);
}

export const SWITCHOVER_COMMAND: CliCommand = ctlCommand({
  path: "ctl switchover",
  heading: "Operate",
  aliases: ["ctl cluster switchover", "ctl promote", "ctl cluster promote"],
  summary: "Switch to another primary without losing a commit",
  about: [
    "The target is checked first: it must stream, be close behind, and not be tagged nofailover. " +
    "The routers hold their sessions and move them along; --dry-run counts those that would end. " +
    "The old primary comes back as a standby. Returns once the new " +
    "primary is open. If the target can't take over, the old primary goes on. Thousands of idle sessions may take minutes.",
    "A scheduled switchover fails if another node has become the primary by then.",
  ],
  examples: {
    "pgraft ctl switchover": "Let the best standby take over",
    "pgraft ctl switchover node2": "Let node2 take over",
    "pgraft ctl switchover node2 --at 03:00": "Do it tonight",
  },
  options: {
    leader: valueOption(NODE_TYPE, "Refuse unless this node is the primary"),
    ...SCHEDULE_OPTIONS,
    timeout: timeoutOption("switchover"),
  },
  args: { target: TARGET },
  run: async ({ options, args }, session) => {
    const { leader } = await resolveNodeNames(session.client, options);
    return await switchOver(session, options, args.target, leader);
  },
});

export const DEMOTE_COMMAND: CliCommand = ctlCommand({
  path: "ctl demote",
  instead: "ctl switchover",
  aliases: ["ctl cluster demote"],
  summary: "Switch over to the best standby, if a node is the primary",
  about: ["It fails if another node is the primary. So two operators who run it cause one switchover."],
  examples: { "pgraft ctl demote node1": "Make node1 a standby" },
  options: { ...SCHEDULE_OPTIONS, timeout: timeoutOption("switchover") },
  args: { from: requiredArgument(NODE_TYPE, "The primary's ID or name") },
  run: ({ options, args: { from } }, session) => switchOver(session, options, null, from),
});

export const FAILOVER_COMMAND: CliCommand = ctlCommand({
  path: "ctl failover",
  heading: "Failover",
  aliases: ["ctl cluster failover"],
  summary: "Promote another node, even if the primary does not respond",
  about: [
    "Use this if the primary is broken but pgraft considers it alive, or if the cluster " +
    "does not become writable by itself. If acknowledged commits could be lost, the failover is refused, " +
    "and the nodes and rules are named; --allow-data-loss gives those rules up and records it in " +
    "the history. It still refuses if the WAL archive is ahead of the reachable nodes. Try pgraft ctl switchover first.",
  ],
  examples: {
    "pgraft ctl failover": "Let the best standby take over",
    "pgraft ctl failover 2 --yes": "Let node 2 take over, without confirmation",
    "pgraft ctl failover 3 --allow-data-loss": "Promote node 3, though the others may hold commits that it lacks",
  },
  options: {
    allowDataLoss: flagOption("Accept the loss of commits that no reachable node is known to hold"),
    ignoreLag: flagOption("With --allow-data-loss in mode off: fail over even beyond maximum_lag_on_failover"),
    skipArchive: flagOption("With --allow-data-loss: continue without the commits that only the archive has"),
    ...CONFIRM_OPTIONS,
    timeout: timeoutOption("failover"),
  },
  args: { target: TARGET },
  run: async ({ options, args }, session) => {
    const { allowDataLoss, ignoreLag, skipArchive, dryRun, yes } = options;
    if (ignoreLag && !allowDataLoss) throw usageFailure("--ignore-lag needs --allow-data-loss");
    if (skipArchive && !allowDataLoss) throw usageFailure("--skip-archive needs --allow-data-loss");
    const { target } = args;
    // Reading first moves a responsive node to the front, where it gets the whole timeout.
    const explained = await session.client.call("GET /v1/explain");
    const body = {
      ...target !== null && { target },
      ...allowDataLoss && { allow_data_loss: true },
      ...ignoreLag && { ignore_lag: true },
      ...skipArchive && { skip_archive: true },
    };
    const checked = dryRun || allowDataLoss && !yes
      ? await session.client.call("POST /v1/dry-run", { body: { kind: "failover", ...body } })
      : null;
    const lines = [...warnings(explained, allowDataLoss), ...checked?.archive ? [`${checked.archive}.`] : []];
    // A note, so that it is also printed with --yes.
    if (allowDataLoss) await session.note(POWER_OFF_WARNING);
    if (!await session.mayProceed(options, lines)) return;
    return await changePrimary(session, "POST /v1/failover", body);
  },
});
