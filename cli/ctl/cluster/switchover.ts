/**
 * `ctl switchover` and `ctl demote`: a planned change of the primary, which loses no commit. With `--at`, it is
 * submitted as a job.
 *
 * @module
 */
import type { MemberJson } from "../../../server/status/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import { requiredArgument, valueOption, type Values } from "../../framework/options.ts";
import { textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { NODE_TYPE, resolveNodeNames } from "../node_names.ts";
import type { CtlSession } from "../session.ts";
import { changePrimary, NEW_PRIMARY_ARGUMENT, newPrimaryTimeoutOption } from "./change_primary.ts";
import { submitJob } from "./jobs.ts";
import { moveRiskLines, switchoverImpactLines } from "./session_impact.ts";
import { switchToSite } from "./site.ts";
import { SCHEDULE_OPTIONS, startTimeLines } from "./start_time.ts";

/** A standby with less of the hot set is called cold. One with the primary's `shared_buffers` may hold only 90 %. */
const MIN_WARM_SHARE = 0.8;

interface SwitchoverNodes {
  /** The new primary; null for the best standby. */
  readonly target: number | null;
  /** If set, the switchover is refused unless this node is the primary. */
  readonly expectedPrimary: number | null;
}

function describeTakeover(session: CtlSession, target: number | null, primaryId: number | undefined): string {
  const successor = target === null ? "The best standby" : session.nameOf(target);
  if (primaryId === undefined) return `${successor} will become the primary.`;
  return `${successor} will replace ${session.nameOf(primaryId)} as the primary.`;
}

/** Warns of each possible successor that is not known to have the primary's hot pages in memory. */
function coldCacheLines(members: readonly MemberJson[], target: number | null): string[] {
  return members.filter(({ id }) => target === null || id === target).flatMap(({ name, warming }) => {
    if (!warming) return [];
    const { state, share } = warming;
    if (state === "loaded" && (share ?? 0) >= MIN_WARM_SHARE) return [];
    const percent = `${Math.round(100 * (share ?? 0))} %`;
    const fact = {
      unknown: `It is unknown whether ${name} has the primary's hot pages in memory`,
      loading: `${name} is still loading the primary's hot pages, and has reached ${percent}`,
      loaded: `${name} has only ${percent} of the primary's hot pages in memory`,
    }[state];
    return `${fact}. If it is promoted now, queries may be slow at first.`;
  });
}

/** Describes the effects and asks for confirmation, then switches over now or schedules a job. */
async function switchOver(
  session: CtlSession,
  options: Values<typeof SCHEDULE_OPTIONS>,
  { target, expectedPrimary }: SwitchoverNodes,
): Outcome {
  const atMs = options.at?.(session.io.now()) ?? null;
  // This read also finds a responsive node, which the client then tries first for the switchover.
  const { primary, members } = await session.client.cluster();

  const body: { target?: number; from?: number } = {};
  if (target !== null) body.target = target;
  // The primary may change while the prompt is open, or before the scheduled time. Pin the one that the user saw.
  const isDelayed = !options.yes || atMs !== null;
  if (expectedPrimary !== null) body.from = expectedPrimary;
  else if (isDelayed && primary) body.from = primary.id;

  const job = { kind: "switchover", at_ms: atMs, ...body } as const;
  if (options.dryRun) await session.checkAction(job);

  const lines = [
    describeTakeover(session, target, primary?.id),
    "Sessions connected through a router will be moved if possible. All other sessions will be terminated.",
  ];
  if (options.dryRun) lines.push(...await switchoverImpactLines(session, { target }));
  lines.push(...await moveRiskLines(session, options), ...startTimeLines(atMs));
  const coldLines = atMs === null ? coldCacheLines(members, target) : [];
  if (!await session.mayProceed(options, [...lines, ...coldLines])) return;
  // Without a prompt, nothing has shown them.
  for (const line of options.yes ? coldLines : []) await session.note(line);

  return atMs === null
    ? await changePrimary(session, "POST /v1/switchover", body)
    : await submitJob(session, job, options);
}

export const SWITCHOVER_COMMAND: CliCommand = ctlCommand({
  path: "ctl switchover",
  aliases: ["ctl cluster switchover", "ctl promote", "ctl cluster promote"],
  summary: "Switch to another primary without losing a commit",
  about: [
    "The target must be streaming, have little replication lag, and not be tagged nofailover. The routers " +
    "pause their sessions and move them to the new primary; --dry-run counts the sessions that would be " +
    "terminated, and names the routers that cannot connect to the target. " +
    "The old primary becomes a standby, or remains the primary if the target cannot be promoted. " +
    "The command returns when the new primary accepts connections, which can take minutes with thousands of " +
    "idle sessions.",
    "A scheduled switchover fails if another node has become the primary by then.",
    "--site also moves the Raft voters and the synchronous standbys. All nodes of that site must be up and " +
    "caught up. The switchover continues even if this command is interrupted.",
  ],
  examples: {
    "pgraft ctl switchover": "Switch over to the best standby",
    "pgraft ctl switchover node2": "Switch over to node2",
    "pgraft ctl switchover node2 --at 03:00": "Schedule a switchover for 03:00",
    "pgraft ctl switchover --site west": "Move the primary to the site west",
  },
  options: {
    site: valueOption(textType("SITE"), "Switch over to this site, as listed by pgraft ctl status"),
    leader: valueOption(NODE_TYPE, "Fail unless this node is the current primary"),
    ...SCHEDULE_OPTIONS,
    timeout: newPrimaryTimeoutOption("switchover"),
  },
  args: { target: NEW_PRIMARY_ARGUMENT },
  run: async ({ options, args }, session) => {
    if (options.site !== null) {
      const namesNode = args.target !== null || options.leader !== null;
      if (namesNode) throw usageFailure("--site cannot be combined with TARGET or --leader");
      return await switchToSite(session, options, options.site);
    }
    const { leader } = await resolveNodeNames(session.client, options);
    return await switchOver(session, options, { target: args.target, expectedPrimary: leader });
  },
});

export const DEMOTE_COMMAND: CliCommand = ctlCommand({
  path: "ctl demote",
  instead: "ctl switchover",
  aliases: ["ctl cluster demote"],
  summary: "Demote the primary by switching over to the best standby",
  about: ["The command fails if NODE is not the primary, so running it twice causes only one switchover."],
  examples: { "pgraft ctl demote node1": "Make node1 a standby" },
  options: { ...SCHEDULE_OPTIONS, timeout: newPrimaryTimeoutOption("switchover") },
  args: { from: requiredArgument(NODE_TYPE, "The primary's ID or name") },
  run: ({ options, args: { from } }, session) => switchOver(session, options, { target: null, expectedPrimary: from }),
});
