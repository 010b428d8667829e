import { join } from "node:path";
import {
  messageOf,
  parseDurationMs,
  pause,
  present,
  systemClock,
} from "../../base/mod.ts";
import type { DemoRows } from "../demo/writer.ts";
import { machinesNamed, type StandCommand } from "./arguments.ts";
import {
  fetchMachineView,
  isMachineWhole,
  type StandMachine,
} from "./machine.ts";
import {
  EXPECT_TIMEOUT_MS,
  expectHealthyStand,
  expectOnStand,
  fetchLeadingView,
  type Stand,
  withMachineSession,
} from "./stand.ts";
import { runSystemProgram, StandRefusal } from "./system.ts";

/** How long a state must last where a script expects that something does not happen. */
const QUIET_MS = 3000;
const PROBE_TIMEOUT_MS = 5000;
const MAX_WAIT_MS = 86_400_000;

function query(
  machine: StandMachine,
  text: string,
  timeoutMs = PROBE_TIMEOUT_MS,
): Promise<DemoRows> {
  return withMachineSession(
    machine,
    (session) => session.run(text, [], timeoutMs),
  );
}

function expectWrites(
  stand: Stand,
  nodes: readonly string[],
): Promise<unknown> {
  const sinceMs = performance.now();
  const writes = ({ id }: StandMachine): boolean =>
    stand.clients.all.some((one) =>
      one.id === id && one.via === "router" && one.acknowledgedSentMs > sinceMs
    );
  const machines = machinesNamed(stand, nodes, "all");
  return expectOnStand(
    stand,
    "clients write",
    () =>
      (nodes.length === 0 ? machines.some(writes) : machines.every(writes)) ||
      null,
  );
}

async function expectNoWrites(
  stand: Stand,
  nodes: readonly string[],
): Promise<void> {
  const sinceMs = performance.now();
  const ids = machinesNamed(stand, nodes, "all").map(({ id }) => id);
  await pause(systemClock(), QUIET_MS, stand.signal);
  const writer = stand.clients.all.find((one) =>
    ids.includes(one.id) && one.acknowledgedSentMs > sinceMs
  );
  if (writer) {
    throw new Error(
      `A write of the ${writer.via} client of node ${writer.id} was acknowledged`,
    );
  }
}

async function expectOfEach(
  stand: Stand,
  nodes: readonly string[],
  what: string,
  holds: (machine: StandMachine) => Promise<boolean>,
): Promise<void> {
  for (const machine of machinesNamed(stand, nodes)) {
    await expectOnStand(
      stand,
      `node ${machine.id} ${what}`,
      async () => await holds(machine) || null,
    );
  }
}

/** Compares the primary with what the clients were told, and each standby with the primary. */
async function checkRows(stand: Stand): Promise<void> {
  const violations = await expectOnStand(
    stand,
    "the primary can be checked",
    async () => {
      const primary = present(
        stand.machines[((await fetchLeadingView(stand))?.primary?.id ?? 0) - 1],
        "a primary",
      );
      return await withMachineSession(primary, async (session) => {
        const found = await stand.clients.check(session);
        // This commit shows that the server was the primary throughout.
        await session.run(
          "select pg_logical_emit_message(true, 'stand', '')",
          [],
          PROBE_TIMEOUT_MS,
        );
        return found;
      });
    },
  );
  if (violations.length > 0) throw new Error(violations.join("\n"));
}

async function expectHealthy(stand: Stand): Promise<void> {
  await expectHealthyStand(stand);
  await expectWrites(stand, ["all"]);
  await checkRows(stand);
  const ended = stand.clients.all.map(({ id, via, last }) =>
    `client = '${via}${id}' and number <= ${last}`
  );
  const digest =
    `select count(*), sum(hashtext(client || number)) from stand_rows where ${
      ended.join(" or ")
    }`;
  await expectOnStand(stand, "all copies have the same rows", async () => {
    const all = await Promise.all(
      stand.machines.map((one) => query(one, digest)),
    );
    if (new Set(all.map((rows) => JSON.stringify(rows))).size === 1) {
      return true;
    }
    throw new Error(`they have ${JSON.stringify(all.flat())}`);
  });
  stand.roles = await expectHealthyStand(stand);
}

/** Runs `pgraft ctl` on the leader. A word such as `@standby` stands for a node's ID. */
async function runCtl(stand: Stand, words: readonly string[]): Promise<string> {
  const leader = (await fetchLeadingView(stand))?.leader_id;
  const machine = stand.machines.find(({ id }) => id === leader) ??
    stand.machines.find(isMachineWhole);
  if (!machine) throw new StandRefusal("No node runs; type start first");
  const args = words.map((word) =>
    word.startsWith("@")
      ? String(machinesNamed(stand, [word.slice(1)])[0]?.id)
      : word
  );
  const [program = "", ...flags] = stand.program;
  return await runSystemProgram(
    program,
    ...flags,
    "ctl",
    "--api",
    join(machine.directory, "api.sock"),
    ...args,
  ).catch((error) => {
    throw new StandRefusal(
      messageOf(error).replace(/^[^]*? failed: /, "ctl failed. "),
    );
  });
}

/** The commands that look at the cluster, and wait for it. */
export const CHECK_COMMANDS: readonly StandCommand[] = [
  {
    names: ["ctl"],
    usage: "ARGUMENTS",
    help: "Run pgraft ctl; @primary is an ID",
    run: async (stand, words) =>
      await stand.say((await runCtl(stand, words)).trimEnd()),
  },
  {
    names: ["sql"],
    usage: "NODE STATEMENT",
    help: "Run SQL on a node",
    run: async (stand, [node = "", ...words]) => {
      for (const machine of machinesNamed(stand, [node])) {
        for (
          const row of await query(machine, words.join(" "), EXPECT_TIMEOUT_MS)
        ) await stand.say(Object.values(row).join(" | "));
      }
    },
  },
  {
    names: ["wait"],
    usage: "TIME",
    help: "Let a fault last, such as 500ms",
    run: ({ signal }, [text = ""]) => {
      const ms = parseDurationMs(text, { unit: "s" });
      if (ms === null || ms > MAX_WAIT_MS) {
        throw new StandRefusal(
          "Give a time of at most a day, such as 3s or 500ms",
        );
      }
      return pause(systemClock(), ms, signal);
    },
  },
  {
    names: ["check"],
    usage: "",
    help: "Look for lost rows and two primaries",
    run: async (stand) => {
      await checkRows(stand);
      await stand.say(
        "No acknowledged row is lost or there twice, and no two primaries took writes",
      );
    },
  },
  {
    names: ["expect healthy"],
    usage: "",
    help: "All serve and agree; nothing is lost",
    run: expectHealthy,
  },
  {
    names: ["expect failover"],
    usage: "",
    help: "Another node becomes the primary",
    run: (stand) =>
      expectOnStand(stand, "another node is the primary", async () => {
        const id = (await fetchLeadingView(stand))?.primary?.id;
        return id !== undefined && id !== stand.roles.primary?.id || null;
      }),
  },
  {
    names: ["expect no-failover"],
    usage: "",
    help: "The epoch stays for 3 s more",
    run: async (stand) => {
      await pause(systemClock(), QUIET_MS, stand.signal);
      const { primary } = await expectOnStand(
        stand,
        "a node leads",
        () => fetchLeadingView(stand),
      );
      if (primary?.epoch !== stand.roles.primary?.epoch) {
        throw new Error(
          "The primary's epoch has ended",
        );
      }
    },
  },
  {
    names: ["expect writes"],
    usage: "[NODES]",
    help: "Their routers' clients write, or any",
    run: expectWrites,
  },
  {
    names: ["expect no-writes"],
    usage: "[NODES]",
    help: "None is acknowledged there for 3 s",
    run: expectNoWrites,
  },
  {
    names: ["expect no-leader"],
    usage: "[NODES]",
    help: "They know that nobody leads them",
    run: (stand, nodes) =>
      expectOfEach(
        stand,
        nodes,
        "knows no leader",
        async (one) => (await fetchMachineView(one))?.leader_id === 0,
      ),
  },
  {
    names: ["expect closed"],
    usage: "[NODES]",
    help: "Their PostgreSQL lets no client in",
    run: (stand, nodes) =>
      expectOfEach(
        stand,
        nodes,
        "is closed",
        (one) =>
          query(one, "select").then(
            () => false,
            (error) => /^(?:28000|57P03|ECONNREFUSED)$/.test(error.code),
          ),
      ),
  },
  {
    names: ["expect true"],
    usage: "NODE QUERY",
    help: "A query comes to return true",
    run: (stand, [node = "", ...words]) =>
      expectOfEach(
        stand,
        [node],
        "returns true",
        async (one) =>
          Object.values((await query(one, words.join(" ")))[0] ?? {})[0] ===
            true,
      ),
  },
  {
    names: ["expect refusal"],
    usage: "ARGUMENTS",
    help: "The cluster refuses this ctl command",
    run: async (stand, words) => {
      const answer = await runCtl(stand, words).catch(messageOf);
      if (!/\((?:conflict|no_quorum)\)/.test(answer)) {
        throw new Error(
          `It was not refused: ${answer}`,
        );
      }
      await stand.say(answer);
    },
  },
];
