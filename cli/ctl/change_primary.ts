import { formatRoundedBytes, messageOf } from "../../base/mod.ts";
import {
  CLUSTER_RESPONSE,
  EXPLAIN_RESPONSE,
  type ExplainJson,
  NEW_PRIMARY_RESPONSE,
  type NewPrimaryJson,
} from "../../server/ha/schemas.ts";
import type { JsonOf } from "../../server/platform/http/schemas.ts";
import {
  MOVE_RISKS_RESPONSE,
  SURVEY_RESPONSE,
} from "../../server/router/schemas.ts";
import {
  type CliCommand,
  flagOption,
  optionalArgument,
  type OptionSpec,
  type OptionValues,
  optionWithDefault,
  requiredArgument,
  secondsType,
  valueOption,
} from "../command.ts";
import { CommandFailure, escapeLine, EXIT } from "../io.ts";
import { checkAction, CONFIRM_OPTIONS, mayProceed } from "./change.ts";
import { formatPhases } from "./postgres.ts";
import { ApiFailure } from "./problem.ts";
import { SCHEDULE_OPTIONS, startTimeLines, submitJob } from "./schedule.ts";
import {
  ctlCommand,
  type CtlSession,
  NODE_TYPE,
  printSuccess,
  resolveNodeNames,
  TARGET_TYPE,
} from "./session.ts";

/** A node responds within a minute. The rest is a margin for the network. */
const CHANGE_TIMEOUT_MS = 75_000;
const HOUR_MS = 3_600_000;
const HISTORY = "pgraft ctl history";

const TIMEOUT: OptionSpec<number> = optionWithDefault(
  secondsType("TIME", 1, HOUR_MS),
  CHANGE_TIMEOUT_MS,
  {
    short: "t",
    help: "How long to wait for the new primary",
    fallback: "default 75s",
  },
);

interface PrimaryChangeRequest {
  readonly path: string;
  readonly body: Readonly<Record<string, unknown>>;
}

/** Reads before the change. This moves a responsive node to the front, where it gets the whole timeout. */
function readExplain({ client }: CtlSession): Promise<ExplainJson> {
  return client.get(EXPLAIN_RESPONSE, "/v1/explain");
}

/** Formats the unsealed nodes and uncovered sync rules of a refused failover, one per line. */
function lossHints(error: unknown): string[] {
  if (!(error instanceof ApiFailure)) return [];
  const { missing = [], rules = [] } = error.problem.body;
  return [
    ...(missing.length > 0
      ? [`Not sealed: node ${missing.join(", node ")}`]
      : []),
    ...rules.map((rule) => `Would be given up: ${rule}`),
  ];
}

/** Describes the change of primary from its history record. */
function changeLines(answer: NewPrimaryJson): string[] {
  const { record } = answer;
  const phases = formatPhases(record);
  const why = record?.why ?? "";
  return [
    `Node ${answer.primary} is the primary in epoch ${answer.epoch}`,
    ...(phases === "" ? [] : [`Took ${phases}`]),
    ...(why === "" ? [] : [`Chosen because: ${why}`]),
    ...(record?.gave_up ?? []).map((rule) => `Gave up: ${rule}`),
  ];
}

async function changePrimary(
  session: CtlSession,
  { path, body }: PrimaryChangeRequest,
): Promise<number> {
  try {
    const answer = await session.client.call(NEW_PRIMARY_RESPONSE, {
      method: "POST",
      path,
      body,
      isIdempotent: false,
      isLong: true,
      checkCommand: HISTORY,
    });
    if (path === "/v1/switchover" && answer.record?.from === answer.primary) {
      throw new CommandFailure(
        `No standby took over: node ${answer.primary} is the primary again`,
        EXIT.failure,
        [`${HISTORY} --json says why`],
      );
    }
    await printSuccess(
      session,
      answer,
      changeLines(answer).map(escapeLine).join("\n"),
    );
    return EXIT.ok;
  } catch (error) {
    const hints = lossHints(error);
    if (!(error instanceof ApiFailure) || hints.length === 0) throw error;
    throw error.with(hints);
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
const UNSEALABLE: ReadonlySet<string> = new Set([
  "agent_lost",
  "no_report",
  "no_data",
  "not_entered",
  "not_sealed",
]);

const TARGET = optionalArgument(
  TARGET_TYPE,
  "The new primary; by default the best standby",
);
const CANDIDATE = valueOption(NODE_TYPE, { help: "The same as TARGET" });

function onlyTarget(
  target: number | null,
  candidate: number | null,
): number | null {
  if (target === null || candidate === null) return target ?? candidate;
  throw new CommandFailure("Give either TARGET or --candidate", EXIT.usage);
}

async function surveyLines({ client }: CtlSession): Promise<string[]> {
  const { movable, ending, missing } = await client.call(SURVEY_RESPONSE, {
    method: "POST",
    path: "/v1/router/survey",
    body: {},
    isIdempotent: true,
    isLocal: true,
  });
  const count = ending.reduce((sum, one) => sum + one.count, 0);
  return [
    `Of the routers' sessions on the primary, ${movable} would move and ${count} would end.`,
    ...ending.map((one) => `  ${one.count} × a session that ${one.text}`),
    ...missing.map(({ why }) => `Not counted: ${why}`),
  ];
}

/** What a change of primary would empty, and the databases whose sessions would all end. Only a person reads it. */
export async function moveRiskLines(
  { client }: CtlSession,
  { yes, dryRun }: { readonly yes: boolean; readonly dryRun: boolean },
): Promise<string[]> {
  if (yes && !dryRun) return [];
  try {
    const pages: JsonOf<typeof MOVE_RISKS_RESPONSE>[] = [];
    for (
      let from: string | null = "";
      from !== null;
      from = pages.at(-1)?.next ?? null
    ) {
      pages.push(
        await client.get(
          MOVE_RISKS_RESPONSE,
          `/v1/router/risks?from=${encodeURIComponent(from)}`,
        ),
      );
    }
    const unlogged = pages.flatMap((page) => page.unlogged);
    return [
      ...unlogged.length === 0 ? [] : ["These unlogged relations are emptied:"],
      ...unlogged.map(({ database, relation, bytes, cache }) =>
        `  ${relation} in ${database}: ${formatRoundedBytes(bytes)}${
          cache ? ", a cache" : ""
        }`
      ),
      ...pages.flatMap((page) => page.obstacles).map(({ database, text }) =>
        `Every session of ${database} ends, because it ${text}.`
      ),
      ...pages.flatMap((page) => page.unexamined).map(({ database, why }) =>
        `${database} was not examined for unlogged relations: ${why}`
      ),
    ];
  } catch (error) {
    return [
      `Unlogged relations are emptied, and could not be listed: ${
        messageOf(error)
      }`,
    ];
  }
}

async function switchOver(
  session: CtlSession,
  options: OptionValues<typeof SCHEDULE_OPTIONS>,
  target: number | null,
  leader: number | null,
): Promise<number> {
  const atMs = options.at?.(session.io.now()) ?? null;
  // This read also moves a responsive node to the front.
  const { primary } = await session.client.get(CLUSTER_RESPONSE, "/v1/cluster");
  // The primary may change while the question is open, or before the scheduled time.
  const from = leader ??
    (options.yes && atMs === null ? null : primary?.id ?? null);
  const body = {
    ...target !== null && { target },
    ...from !== null && { from },
  };
  const job = { kind: "switchover", at_ms: atMs, ...body };
  if (options.dryRun) await checkAction(session, job);
  const lines = [
    `${target === null ? "The best standby" : `Node ${target}`} takes over${
      primary ? ` from node ${primary.id}` : ""
    }.`,
    "Sessions move along if they come through a router and can; all others end.",
    ...options.dryRun ? await surveyLines(session) : [],
    ...await moveRiskLines(session, options),
    ...startTimeLines(atMs),
  ];
  if (!await mayProceed(session, options, lines)) return EXIT.ok;
  return atMs === null
    ? await changePrimary(session, { path: "/v1/switchover", body })
    : await submitJob(session, job, options.wait);
}

/** `pgraft ctl switchover`. */
export const SWITCHOVER_COMMAND: CliCommand = ctlCommand({
  path: "ctl switchover",
  aliases: ["ctl cluster switchover", "ctl promote", "ctl cluster promote"],
  summary: "Switch to another primary without losing a commit",
  about: [
    "The target is checked first: it must stream, be close behind, and not be tagged nofailover. " +
    "The routers hold their sessions and move them along; --dry-run counts those that would end. " +
    "The old primary comes back as a standby. Returns once the new " +
    "primary is open. If the target can't take over, the old primary goes on. A node waits a " +
    "minute for the end.",
    "A scheduled switchover fails if another node has become the primary by then.",
  ],
  examples: [
    { line: "pgraft ctl switchover", does: "Let the best standby take over" },
    { line: "pgraft ctl switchover node2", does: "Let node2 take over" },
    { line: "pgraft ctl switchover node2 --at 03:00", does: "Do it tonight" },
  ],
  options: {
    candidate: CANDIDATE,
    leader: valueOption(NODE_TYPE, {
      help: "Refuse unless this node is the primary",
    }),
    ...SCHEDULE_OPTIONS,
    timeout: TIMEOUT,
  },
  args: { target: TARGET },
  run: async ({ options, args }, session) => {
    const { candidate, leader } = await resolveNodeNames(
      session.client,
      options,
    );
    const target = onlyTarget(args.target, candidate);
    return await switchOver(session, options, target, leader);
  },
});

/** `pgraft ctl demote`. */
export const DEMOTE_COMMAND: CliCommand = ctlCommand({
  path: "ctl demote",
  aliases: ["ctl cluster demote"],
  summary: "Switch over to the best standby, if a node is the primary",
  about: [
    "It fails if another node is the primary. So two operators who run it cause one switchover.",
  ],
  examples: [{ line: "pgraft ctl demote node1", does: "Make node1 a standby" }],
  options: { ...SCHEDULE_OPTIONS, timeout: TIMEOUT },
  args: { from: requiredArgument(NODE_TYPE, "The primary's ID or name") },
  run: ({ options, args: { from } }, session) =>
    switchOver(session, options, null, from),
});

/** `pgraft ctl failover`. */
export const FAILOVER_COMMAND: CliCommand = ctlCommand({
  path: "ctl failover",
  aliases: ["ctl cluster failover"],
  summary: "Promote another node, even if the primary does not respond",
  about: [
    "Use this if the primary is broken but pgraft considers it alive, or if the cluster " +
    "does not become writable by itself. If acknowledged commits could be lost, the failover is refused, " +
    "and the nodes and rules are named; --allow-data-loss gives those rules up and records it in " +
    "the history. Try pgraft ctl switchover first.",
  ],
  examples: [
    { line: "pgraft ctl failover", does: "Let the best standby take over" },
    {
      line: "pgraft ctl failover 2 --yes",
      does: "Let node 2 take over, without confirmation",
    },
    {
      line: "pgraft ctl failover 3 --allow-data-loss",
      does:
        "Go on with node 3 alone, though the others may hold commits that it lacks",
    },
  ],
  options: {
    allowDataLoss: flagOption({
      help:
        "Accept the loss of commits that no reachable node is known to hold",
    }),
    candidate: CANDIDATE,
    ...CONFIRM_OPTIONS,
    timeout: TIMEOUT,
  },
  args: { target: TARGET },
  run: async ({ options, args }, session) => {
    const { candidate } = await resolveNodeNames(session.client, options);
    const target = onlyTarget(args.target, candidate);
    const { allowDataLoss, dryRun } = options;
    const explained = await readExplain(session);
    const body = {
      ...(target === null ? {} : { target }),
      ...(allowDataLoss ? { allow_data_loss: true } : {}),
    };
    if (dryRun) await checkAction(session, { kind: "failover", ...body });
    if (
      !await mayProceed(session, options, warnings(explained, allowDataLoss))
    ) return EXIT.ok;
    return await changePrimary(session, { path: "/v1/failover", body });
  },
});
