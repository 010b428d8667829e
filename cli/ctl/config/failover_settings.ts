/**
 * The commands that control automatic failover and synchronous replication.
 *
 * @module
 */
import { ASYNCHRONOUS_DETAIL } from "../../../server/ha/policy_messages.ts";
import { CLUSTER_SETTINGS } from "../../../server/platform/config/settings.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { optionalArgument, requiredArgument } from "../../framework/options.ts";
import { choiceType, textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { ALWAYS_WAIT_OPTION } from "../options.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { submitConfigChange } from "./changes.ts";

const MODES = ["quorum", "strict", "off", "sync", "async"] as const;

/** Translates `sync` and `async`, which are accepted for compatibility with the ramctrl tool. */
function canonicalMode(name: typeof MODES[number]): "quorum" | "strict" | "off" {
  if (name === "sync") return "quorum";
  if (name === "async") return "off";
  return name;
}

async function pauseOrResume(session: CtlSession, action: "pause" | "resume"): Outcome {
  const response = await session.client.call(`POST /v1/${action}`);
  const text = action === "pause"
    ? "Paused automatic failover. A failed primary will not be replaced until you run pgraft ctl failover resume"
    : "Resumed automatic failover";
  await session.printSuccess(response, text);
}

async function showMode(session: CtlSession): Outcome {
  const { mode } = await session.client.call("GET /v1/explain");
  await session.print({ mode }, mode);
}

export const FAILOVER_SETTING_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl failover pause",
    summary: "Pause automatic failover",
    about: [
      "While failover is paused, a failed primary is not replaced and the synchronous standbys do not change. " +
      "Switchover and manual failover still work, and pgraft keeps the standbys streaming.",
    ],
    examples: { "pgraft ctl failover pause": "Pause before host maintenance" },
    options: { wait: ALWAYS_WAIT_OPTION },
    run: (_call, session) => pauseOrResume(session, "pause"),
  }),
  ctlCommand({
    path: "ctl failover resume",
    summary: "Resume automatic failover after a pause",
    examples: { "pgraft ctl failover resume": "Resume after host maintenance" },
    options: { wait: ALWAYS_WAIT_OPTION },
    run: (_call, session) => pauseOrResume(session, "resume"),
  }),
  ctlCommand({
    path: "ctl replication mode",
    aliases: ["ctl replication set-mode", "ctl set replication-mode"],
    summary: "Show or set the synchronous replication mode",
    about: [
      [
        "quorum  Commits wait until a majority of the database nodes, including the primary, has flushed",
        "        them. With two database nodes, one can continue alone (degraded) if the other fails",
        "strict  Like quorum, but commits wait if no standby is available",
        "off     Asynchronous: if the primary's host fails, failover is manual and may lose commits",
      ].join("\n"),
      "synchronous_mode in the configuration files applies only at bootstrap. Each change creates a " +
      "configuration version (see pgraft ctl config history).",
    ],
    examples: {
      "pgraft ctl replication mode": "Show the current mode",
      "pgraft ctl replication mode strict": "Block commits while no standby is available",
    },
    args: { mode: optionalArgument(choiceType("MODE", MODES), "quorum (or sync), strict, or off (or async)") },
    run: async ({ args }, session) => {
      if (args.mode === null) return await showMode(session);
      const mode = canonicalMode(args.mode);
      const response = await session.client.call("PUT /v1/synchronous-mode", {
        body: { mode, author: currentAuthor(session) },
      });
      await session.printSuccess(response, `Set synchronous_mode to ${mode}`);
      if (mode === "off") await session.note(ASYNCHRONOUS_DETAIL);
    },
  }),
  ctlCommand({
    path: "ctl replication set-lag",
    instead: "ctl config set maximum_lag_on_failover=SIZE",
    aliases: ["ctl set lag-threshold"],
    summary: "Set the maximum WAL loss of failover --allow-data-loss in asynchronous mode",
    examples: { "pgraft ctl replication set-lag 16MB": "Lose at most about 16 MB in a failover" },
    args: { size: requiredArgument(textType("SIZE"), "Bytes, or a size with a unit") },
    run: ({ args: { size } }, session) =>
      submitConfigChange(session, "POST /v1/config", { cluster: { [CLUSTER_SETTINGS.maximumLagBytes.key]: size } }),
  }),
];
