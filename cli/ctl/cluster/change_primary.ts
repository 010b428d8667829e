/**
 * The commands that change the primary: `switchover`, `demote` and `failover`. The cluster decides whether a change
 * is safe; these commands show its consequences, get a confirmation, and print the result.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { ExplainJson, NewPrimaryJson } from "../../../server/ha/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import {
  flagOption,
  optionalArgument,
  type OptionSpec,
  optionWithDefault,
  requiredArgument,
  valueOption,
  type Values,
} from "../../framework/options.ts";
import { compact, escapeLine } from "../../framework/text.ts";
import { HOUR_MS, secondsType } from "../../framework/value_types.ts";
import { ApiFailure } from "../api_failure.ts";
import { ctlCommand } from "../command.ts";
import { NODE_TYPE, resolveNodeNames, TARGET_TYPE } from "../node_names.ts";
import { CONFIRM_OPTIONS } from "../options.ts";
import { formatPhases } from "../phases.ts";
import type { DraftBody } from "../request.ts";
import type { CtlSession } from "../session.ts";
import { submitJob } from "./jobs.ts";
import { moveRiskLines, sessionImpactLines } from "./session_impact.ts";
import { SCHEDULE_OPTIONS, startTimeLines } from "./start_time.ts";

/** A node responds within a minute, but a switchover may first have thousands of idle sessions to inspect. */
const TIMEOUTS = { failover: "75s", switchover: "5min" };
const POWER_OFF_WARNING = "If the old primary is unreachable, its machine must be powered off. " +
  "Otherwise it may keep accepting writes, and those will be lost";
const HISTORY_LINE = "pgraft ctl history";

/** The codes in `/v1/explain` of members that cannot be sealed. */
const UNSEALABLE: ReadonlySet<string> = new Set(["agent_lost", "no_report", "no_data", "not_entered", "not_sealed"]);

function timeoutOption(kind: keyof typeof TIMEOUTS): OptionSpec<number> {
  const type = secondsType("TIME", 1, HOUR_MS);
  return optionWithDefault(type, TIMEOUTS[kind], "How long to wait for the new primary", { short: "t" });
}

/** Formats the unsealed nodes and uncovered sync rules of a refused failover, one per line. */
function lossHints(session: CtlSession, refusal: ApiFailure): string[] {
  const { missing = [], rules = [] } = refusal.problem.body;
  return compact([
    missing.length > 0 && `Not sealed: ${session.nameNodes(missing)}`,
    ...rules.map((rule) => `Would be given up: ${rule}`),
  ]);
}

/** Describes the change of primary from its history record. */
function changeLines(session: CtlSession, response: NewPrimaryJson): string[] {
  const { record } = response;
  const phases = formatPhases(record);
  const why = record?.why ?? "";
  return compact([
    `${session.nameOf(response.primary)} is the primary in epoch ${response.epoch}`,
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
    const response = await session.client.call(route, { body }, HISTORY_LINE);
    return await session.printSuccess(response, changeLines(session, response).map(escapeLine));
  } catch (error) {
    throw error instanceof ApiFailure ? error.with(lossHints(session, error)) : error;
  }
}

/** The warnings that the operator confirms before a failover. */
function failoverWarnings(explained: ExplainJson, { allowDataLoss }: { readonly allowDataLoss: boolean }): string[] {
  const unsealable = explained.members.filter(({ code }) => UNSEALABLE.has(code));
  const lines = [
    "All sessions of the primary are ended, and another node takes over.",
    ...unsealable.map(({ text }) => text),
  ];
  if (allowDataLoss) {
    lines.push(
      "Acknowledged commits may be lost for good. Each sync rule below is given up unless",
      "the reachable nodes cover it. Copies that followed such a rule cannot rejoin until they are",
      "rewound or cloned:",
      ...explained.rules.map((rule) => `  ${rule}`),
    );
  }
  return lines;
}

const TARGET = optionalArgument(TARGET_TYPE, "The new primary; by default the best standby");

interface SwitchoverNodes {
  /** The new primary; null for the best standby. */
  readonly target: number | null;
  /** If set, the switchover is refused unless this node is the primary. */
  readonly expectedPrimary: number | null;
}

async function switchOver(
  session: CtlSession,
  options: Values<typeof SCHEDULE_OPTIONS>,
  { target, expectedPrimary }: SwitchoverNodes,
): Outcome {
  const atMs = options.at?.(session.io.now()) ?? null;
  // This read also moves a responsive node to the front of the list.
  const { primary } = await session.client.cluster();

  const body: { target?: number; from?: number } = {};
  if (target !== null) body.target = target;
  // The primary may change while the prompt is open, or before the scheduled time. Pin the one that the user saw.
  const isDelayed = !options.yes || atMs !== null;
  if (expectedPrimary !== null) body.from = expectedPrimary;
  else if (isDelayed && primary) body.from = primary.id;

  const job = { kind: "switchover", at_ms: atMs, ...body } as const;
  if (options.dryRun) await session.checkAction(job);

  const fromPrimary = primary ? ` from ${session.nameOf(primary.id)}` : "";
  const lines = [
    `${target === null ? "The best standby" : session.nameOf(target)} takes over${fromPrimary}.`,
    "Sessions move along if they come through a router and can; all others end.",
  ];
  if (options.dryRun) lines.push(...await sessionImpactLines(session));
  lines.push(...await moveRiskLines(session, options), ...startTimeLines(atMs));
  if (!await session.mayProceed(options, lines)) return;

  return atMs === null
    ? await changePrimary(session, "POST /v1/switchover", body)
    : await submitJob(session, job, options);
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
    return await switchOver(session, options, { target: args.target, expectedPrimary: leader });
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
  run: ({ options, args: { from } }, session) => switchOver(session, options, { target: null, expectedPrimary: from }),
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

    // Reading first moves a responsive node to the front, where it gets the whole timeout.
    const explained = await session.client.call("GET /v1/explain");

    const body: DraftBody<"POST /v1/failover"> = {};
    if (args.target !== null) body.target = args.target;
    if (allowDataLoss) body.allow_data_loss = true;
    if (ignoreLag) body.ignore_lag = true;
    if (skipArchive) body.skip_archive = true;

    const lines = failoverWarnings(explained, options);
    if (dryRun || (allowDataLoss && !yes)) {
      const { archive } = await session.client.call("POST /v1/dry-run", { body: { kind: "failover", ...body } });
      if (archive) lines.push(`${archive}.`);
    }
    // A note, so that it is also printed with --yes.
    if (allowDataLoss) await session.note(POWER_OFF_WARNING);
    if (!await session.mayProceed(options, lines)) return;
    return await changePrimary(session, "POST /v1/failover", body);
  },
});
