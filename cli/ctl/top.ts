import { pause, systemClock } from "../../base/mod.ts";
import {
  choiceType,
  type CliCommand,
  optionalArgument,
  optionWithDefault,
  secondsType,
  valueOption,
  wholeNumberType,
} from "../command.ts";
import { CommandFailure, EXIT } from "../io.ts";
import { fitColumns, PLAIN_COLUMNS } from "./inspect.ts";
import { formatData, formatStreamItem, type OutputFormat } from "./output.ts";
import {
  ctlCommand,
  type CtlSession,
  NODE_TYPE,
  printNote,
} from "./session.ts";
import {
  fetchTopFrame,
  sessionsInView,
  TOP_VIEWS,
  type TopFrame,
  topSummaryLines,
  topTableLines,
  type TopView,
} from "./top_frame.ts";
import type { TopOptions } from "./top_live.ts";

const DEFAULT_INTERVAL_MS = 2000;
const MIN_INTERVAL_MS = 100;
const MAX_INTERVAL_MS = 3_600_000;

function formatFrame(
  frame: TopFrame,
  view: TopView,
  output: OutputFormat,
): string {
  const sessions = sessionsInView(frame, view);
  if (output === "csv") {
    return formatData(output, {
      rows: view === "slots" ? frame.slots : sessions,
    });
  }
  if (output !== "table") {
    return formatStreamItem(output, { ...frame, sessions });
  }
  return [
    ...topSummaryLines(frame),
    ...topTableLines(frame, view, PLAIN_COLUMNS),
    "",
  ]
    .map((line) => `${fitColumns(line, PLAIN_COLUMNS)}\n`).join("");
}

/** A recording outlasts an outage: only a failure of the first frame ends it. */
async function printFrames(
  session: CtlSession,
  { fetchFrame, view, intervalMs }: TopOptions,
  count: number,
): Promise<number> {
  const { io, output, signal } = session;
  for (let number = 1; !signal.aborted; number++) {
    try {
      const frame = await fetchFrame();
      await io.out(formatFrame(frame, view, output));
      if (number === count) {
        if (!frame.cluster.has_quorum) return EXIT.noLeader;
        return frame.missing.length === 0 ? EXIT.ok : EXIT.failure;
      }
    } catch (error) {
      const isBetween = number > 1 && number < count;
      if (!isBetween || !(error instanceof CommandFailure)) throw error;
      await printNote(session, error.message);
    }
    await pause(systemClock(), intervalMs, signal);
  }
  return EXIT.interrupted;
}

/** `pgraft ctl top`. */
export const TOP_COMMAND: CliCommand = ctlCommand({
  path: "ctl top",
  summary: "Watch roles, lag, slots, sessions and statements live",
  about: [
    "In a terminal, 1 to 6 choose the view, the arrow keys select a session, Enter shows its details, " +
    "c cancels its statement, t terminates it, and q quits. Only administrators see the statements.",
    "Without a terminal, or with --output, it prints one frame. With --count or --interval it prints frames one " +
    "below the other, in JSON a line for each. It exits with 1 if the last frame lacks a member, and with 3 without a majority.",
  ],
  examples: [
    { line: "pgraft ctl top", does: "Watch the cluster" },
    {
      line: "pgraft ctl top --view blocking --count 1",
      does: "Print who blocks others",
    },
    {
      line: "pgraft ctl top --interval 10s --json",
      does: "Record until Ctrl-C",
    },
  ],
  options: {
    view: optionWithDefault(choiceType("VIEW", TOP_VIEWS), "busy", {
      help: `What to list: ${TOP_VIEWS.join(", ")}`,
      fallback: "default busy",
    }),
    count: valueOption(wholeNumberType("N", 1), {
      short: "n",
      help: "Print this many frames",
    }),
    interval: valueOption(
      secondsType("TIME", MIN_INTERVAL_MS, MAX_INTERVAL_MS),
      { help: "Print frames with this pause instead of 2 s" },
    ),
  },
  args: {
    node: optionalArgument(NODE_TYPE, "Only this node's sessions and slots"),
  },
  run: async ({ options: { view, count, interval }, args }, session) => {
    const { io, output } = session;
    const options: TopOptions = {
      fetchFrame: () => fetchTopFrame(session, args.node),
      view,
      intervalMs: interval ?? DEFAULT_INTERVAL_MS,
    };
    const hasScreen = io.inIsTerminal && io.outIsTerminal &&
      io.env.TERM !== "dumb";
    if (hasScreen && output === "table" && (count ?? interval) === null) {
      const { runLiveTop } = await import("./top_live.ts");
      return await runLiveTop(session, options);
    }
    const frames = count ?? (interval === null ? 1 : Infinity);
    if (output === "csv" && frames > 1) {
      throw new CommandFailure(
        "CSV holds one frame; give --output json for more",
        EXIT.usage,
      );
    }
    return await printFrames(session, options, frames);
  },
});
