import * as v from "valibot";
import { invariant } from "../../base/mod.ts";
import { escapeLines } from "../style.ts";
import {
  LOG_LEVEL_RESPONSE,
  METRICS_RESET_RESPONSE,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { optionalArgument } from "../options.ts";
import { choiceType } from "../text_types.ts";
import {
  ctlCommand,
  type CtlSession,
  printResult,
  printSuccess,
} from "./session.ts";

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
export const PROCESS_COMMANDS: readonly CliCommand[] = [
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
  ctlCommand({
    path: "ctl metrics",
    summary: "Print the contacted node's metrics in Prometheus's format",
    examples: [{
      line: "pgraft ctl metrics --json",
      does: "Print them as a list of samples",
    }],
    options: {},
    args: {},
    run: async (_call, session) => {
      const stream = await session.client.call(v.unknown(), {
        method: "GET",
        path: "/metrics",
        isIdempotent: true,
        isStream: true,
      });
      invariant(stream instanceof ReadableStream, "the metrics have a body");
      const text = await new Response(
        stream.pipeThrough(new TransformStream(), {
          signal: AbortSignal.any([
            session.signal,
            AbortSignal.timeout(session.timeoutMs),
          ]),
        }),
      ).text();
      const samples = [...text.matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)].map((
        [, name, labels = "", value],
      ) => ({ name, labels, value: Number(value) }));
      await printResult(session, { samples }, escapeLines(text.trimEnd()));
      return EXIT.ok;
    },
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
