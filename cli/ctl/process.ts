import { type Command, type Group, group } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { optional } from "../options.ts";
import { wordType } from "../text_types.ts";
import { shape, shown } from "./json_fields.ts";
import { confirm, ctlCommand, type Session } from "./session.ts";

const LEVEL_TYPE = wordType("LEVEL", [
  "debug",
  "info",
  "warning",
  "error",
  "configured",
]);

async function levelOf(
  session: Session,
  level: string | null,
): Promise<number> {
  const path = "/v1/log-level";
  const answer = shape(
    await session.client.call(
      level === null ? { method: "GET", path, happensOnce: true } : {
        method: "PUT",
        path,
        body: { level: level === "configured" ? null : level },
        happensOnce: true,
        isLocal: true,
      },
    ),
  );
  const words = `The node logs at level ${
    shown(answer, "level")
  }; configured is ${shown(answer, "configured")}`;
  await confirm(session, answer, words);
  return EXIT.ok;
}

/** The commands for the contacted node's log level and metrics. */
export const UPKEEP: readonly (Command | Group)[] = [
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
    args: { level: optional(LEVEL_TYPE, "The level; else it is shown") },
    run: ({ args }, session) => levelOf(session, args.level),
  }),
  group({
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
      const answer = await session.client.call({
        method: "POST",
        path: "/v1/metrics/reset",
        body: {},
        happensOnce: true,
        isLocal: true,
      });
      await confirm(session, answer, "The node's counters were reset");
      return EXIT.ok;
    },
  }),
];
