/**
 * `ctl metrics`: prints and resets the Prometheus metrics of the contacted node.
 *
 * @module
 */
import type { CliCommand } from "../../framework/command.ts";
import { escapeLines } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import type { CtlSession } from "../session.ts";

/** A line of Prometheus's text format: `name{labels} value`. */
const SAMPLE_LINE = /^(\w+)(?:\{(.*)\})? (\S+)$/gm;

/** Extracts the samples, and skips comment lines. The labels of a sample stay one unparsed string. */
function parseSamples(text: string): { name: string | undefined; labels: string; value: number }[] {
  return Array.from(text.matchAll(SAMPLE_LINE), (match) => {
    const [, name, labels = "", value] = match;
    return { name, labels, value: Number(value) };
  });
}

async function fetchMetrics(session: CtlSession): Promise<string> {
  const stream = await session.client.stream("/metrics");
  // The client's timeout ends with the headers of a stream, so the body needs its own.
  const signal = AbortSignal.any([session.signal, AbortSignal.timeout(session.timeoutMs)]);
  return await new Response(stream.pipeThrough(new TransformStream(), { signal })).text();
}

export const METRICS_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl metrics",
    summary: "Print the contacted node's metrics in Prometheus format",
    examples: { "pgraft ctl metrics --json": "Print the metrics as a list of samples" },
    run: async (_call, session) => {
      const text = await fetchMetrics(session);
      const samples = parseSamples(text);
      await session.print({ samples }, escapeLines(text.trimEnd()));
    },
  }),
  ctlCommand({
    path: "ctl metrics reset",
    summary: "Reset the node's counters and histograms to 0",
    about: [
      "Gauges, Raft indexes, router session counts and process metrics are not reset.",
    ],
    examples: { "pgraft ctl metrics reset": "Reset the metrics before a benchmark" },
    run: async (_call, session) => {
      const response = await session.client.call("POST /v1/metrics/reset");
      await session.printSuccess(response, "The node's counters were reset");
    },
  }),
];
