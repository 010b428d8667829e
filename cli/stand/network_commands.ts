import { tableLines } from "../ctl/output.ts";
import { createPaint } from "../io.ts";
import {
  machinesNamed,
  numberArgument,
  type StandCommand,
} from "./arguments.ts";
import type { Stand } from "./stand.ts";
import { StandRefusal } from "./system.ts";

const MAX_DELAY_MS = 10_000;

type LinkFilter = (from: number, to: number) => boolean;

function between(
  stand: Stand,
  [one, another, both, ...more]: readonly string[],
): LinkFilter {
  if (!one || !another || (both ?? "both") !== "both" || more.length > 0) {
    throw new StandRefusal("Name two nodes, or two groups such as 1,2 3,4,5");
  }
  const first = machinesNamed(stand, [one]);
  const second = another === "others"
    ? stand.machines.filter((each) => !first.includes(each))
    : machinesNamed(stand, [another]);
  const twice = first.find((each) => second.includes(each));
  if (twice) {
    throw new StandRefusal(
      `Node ${twice.id} has no link to itself; name another`,
    );
  }
  const leads: LinkFilter = (from, to) =>
    first.some(({ id }) => id === from) && second.some(({ id }) => id === to);
  return (from, to) => leads(from, to) || both !== undefined && leads(to, from);
}

function touching(stand: Stand, words: readonly string[]): LinkFilter {
  const machines = machinesNamed(stand, words);
  return (from, to) => machines.some(({ id }) => id === from || id === to);
}

/** Ends all cuts, losses and delays. */
export function flushNetwork({ network }: Stand): Promise<void> {
  return network.change(() => true, {
    isCut: false,
    isPortBlocked: false,
    lossPercent: 0,
    delayMs: 0,
  });
}

async function printStatistics({ network, say }: Stand): Promise<void> {
  const dropped = await network.dropped();
  const rows = network.links.flatMap((
    { from, to, isCut, isPortBlocked, lossPercent, delayMs },
    at,
  ) =>
    isCut || isPortBlocked || lossPercent || delayMs || dropped[at]
      ? [[
        `${from} > ${to}`,
        isCut ? "cut" : isPortBlocked ? "blocked" : "open",
        `${lossPercent} %`,
        `${delayMs} ms`,
        String(dropped[at]),
      ]]
      : []
  );
  await say(
    rows.length === 0
      ? "All links are whole, and none has dropped a packet"
      : tableLines(
        ["LINK", "STATE", "LOSS", "DELAY", "DROPPED"],
        rows,
        createPaint(false),
      ).join("\n"),
  );
}

/** The commands for the links between nodes. */
export const NETWORK_COMMANDS: readonly StandCommand[] = [
  {
    names: ["disconnect", "d"],
    usage: "ONE ANOTHER [both]",
    help: "Drop packets from ONE to ANOTHER",
    run: (stand, words) =>
      stand.network.change(between(stand, words), { isCut: true }),
  },
  {
    names: ["reconnect", "r"],
    usage: "ONE ANOTHER [both]",
    help: "Let them pass again",
    run: (stand, words) =>
      stand.network.change(between(stand, words), { isCut: false }),
  },
  {
    names: ["brainsplit", "b"],
    usage: "GROUP [GROUP]",
    help: "Cut a group off, such as 1,2",
    run: (stand, [one = "", another = "others", ...more]) =>
      stand.network.change(between(stand, [one, another, "both", ...more]), {
        isCut: true,
      }),
  },
  {
    names: ["block"],
    usage: "[NODES]",
    help: "Cut only their PostgreSQL's port off",
    run: (stand, words) => {
      const ids = machinesNamed(stand, words).map(({ id }) => id);
      return stand.network.change((_, to) => ids.includes(to), {
        isPortBlocked: true,
      });
    },
  },
  {
    names: ["slow"],
    usage: "MS [NODES]",
    help: "Delay their packets, each way",
    run: (stand, [ms, ...nodes]) =>
      stand.network.change(touching(stand, nodes), {
        delayMs: numberArgument(ms, "milliseconds", 0, MAX_DELAY_MS),
      }),
  },
  {
    names: ["loss"],
    usage: "PERCENT [NODES]",
    help: "Drop that share of their packets",
    run: (stand, [share, ...nodes]) =>
      stand.network.change(touching(stand, nodes), {
        lossPercent: numberArgument(share, "a percentage", 0, 99),
      }),
  },
  {
    names: ["flush", "f"],
    usage: "",
    help: "Mend all links",
    run: flushNetwork,
  },
  {
    names: ["statistics", "stat"],
    usage: "",
    help: "Show the links' faults and drops",
    run: printStatistics,
  },
];
