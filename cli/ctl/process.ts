import {
  LOG_LEVEL_RESPONSE,
  METRICS_RESET_RESPONSE,
} from "../../server/schemas/mod.ts";
import { type CliCommand, type CommandGroup, defineGroup } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { optionalArgument } from "../options.ts";
import { choiceType } from "../text_types.ts";
import { ctlCommand, type CtlSession, printSuccess } from "./session.ts";

const LEVEL_TYPE = choiceType("LEVEL", [
  "debug",
  "info",
  "warning",
  "error",
  "configured",
]);

async function showOrSetLevel(
  session: CtlSession,
  level: string | null,
): Promise<number> {
  const path = "/v1/log-level";
  const answer = await session.client.call(
    LOG_LEVEL_RESPONSE,
    level === null ? { method: "GET", path, isIdempotent: true } : {
      method: "PUT",
      path,
      body: { level: level === "configured" ? null : level },
      isIdempotent: true,
      isLocal: true,
    },
  );
  const words =
    `The node logs at level ${answer.level}; configured is ${answer.configured}`;
  await printSuccess(session, answer, words);
  return EXIT.ok;
}

/** The commands for the contacted node's log level and metrics. */
export const PROCESS_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  ctlCommand({
    path: "ctl log-level",
    summary: "Show or set the contacted node's log level",
    about: [
      "The level applies until the node's process ends, whatever the configuration says; " +
      "`configured` goes back to that.",
    ],
    examples: [
      {
        line: "pgraft ctl log-level debug",
        does: "Log what helps to find a fault",
      },
      {
        line: "pgraft ctl log-level configured",
        does: "Log as configured again",
      },
    ],
    options: {},
    args: {
      level: optionalArgument(LEVEL_TYPE, "The level; else it is shown"),
    },
    run: ({ args }, session) => showOrSetLevel(session, args.level),
  }),
  defineGroup({
    path: "ctl metrics",
    summary: "Metrics of the contacted node",
    examples: [{
      line: "pgraft ctl metrics reset",
      does: "Count from 0",
    }],
    options: {},
  }),
  ctlCommand({
    path: "ctl metrics reset",
    summary: "Reset the node's counters and histograms to 0",
    about: [
      "Gauges are not reset, nor are the values of other components: Raft's indexes, " +
      "the router's sessions, the process.",
    ],
    examples: [{
      line: "pgraft ctl metrics reset",
      does: "Before something is measured",
    }],
    options: {},
    args: {},
    run: async (_call, session) => {
      const answer = await session.client.call(METRICS_RESET_RESPONSE, {
        method: "POST",
        path: "/v1/metrics/reset",
        body: {},
        isIdempotent: true,
        isLocal: true,
      });
      await printSuccess(session, answer, "The node's counters were reset");
      return EXIT.ok;
    },
  }),
];
