import { join } from "node:path";
import { messageOf, parseDurationMs, pathExists, present, removeIfExists } from "../../base/mod.ts";
import { tableLines } from "../../cli/ctl/table.ts";
import { createPaint } from "../../cli/framework/text.ts";
import { damageWal, DISK_STATES, MACHINE_PARTS, type MachinePart, type StandMachine } from "./machine.ts";
import type { LinkFilter } from "./network.ts";
import { EXPECT_TIMEOUT_MS, type Stand } from "./stand.ts";
import { runSystemProgram, StandRefusal } from "./system.ts";

/** The commands that break the stand and check it, for the prompt and for scripts. */

const MAX_DELAY_MS = 10_000;
const MAX_OFFSET_SECONDS = 366 * 86_400;
const MAX_HOGS = 64;
const MAX_WAIT_MS = 86_400_000;
const MAX_FRAMES = 3600;
const FRAME_MS = 1000;
/** How long a state must last where a script expects that something does not happen. */
const QUIET_MS = 3000;
const PROBE_TIMEOUT_MS = 5000;
/** A damaged sector lies this far before the end of WAL, among acknowledged commits. */
const DAMAGE_BEFORE_END_BYTES = 4096;

type Run = (stand: Stand, words: readonly string[]) => unknown;

/** `names` is comma-separated: the name, then its abbreviations. */
export type StandCommand = readonly [names: string, usage: string, help: string, run: Run];

/** Parses a whole number within bounds. */
function numberArgument(word: string | undefined, what: string, min: number, max: number): number {
  const value = /^[+-]?\d+$/.test(word ?? "") ? Number(word) : NaN;
  if (value >= min && value <= max) return value;
  throw new StandRefusal(`Give ${what} first, from ${min} to ${max}`);
}

function between(stand: Stand, [one, another, both, ...more]: readonly string[]): LinkFilter {
  if (!one || !another || (both ?? "both") !== "both" || more.length > 0) {
    throw new StandRefusal("Name two nodes, or two groups such as 1,2 3,4,5");
  }
  const first = stand.named([one]);
  const second = another === "others" ? stand.machines.filter((each) => !first.includes(each)) : stand.named([another]);
  const twice = first.find((each) => second.includes(each));
  if (twice) throw new StandRefusal(`Node ${twice.id} has no link to itself; name another`);
  const leads: LinkFilter = (from, to) => first.some(({ id }) => id === from) && second.some(({ id }) => id === to);
  return (from, to) => leads(from, to) || both !== undefined && leads(to, from);
}

function touching(stand: Stand, words: readonly string[]): LinkFilter {
  const machines = stand.named(words);
  return (from, to) => machines.some(({ id }) => id === from || id === to);
}

async function printStatistics({ network, printLine }: Stand): Promise<void> {
  const dropped = await network.dropped();
  const rows = network.links.flatMap(({ from, to, isCut, isPortBlocked, lossPercent, delayMs }, at) =>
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
  await printLine(
    rows.length === 0
      ? "All links are whole, and none has dropped a packet"
      : tableLines(["LINK", "STATE", "LOSS", "DELAY", "DROPPED"], rows, createPaint(false)).join("\n"),
  );
}

/** A process in uninterruptible disk wait can't exit or start, so this refuses a machine whose disk hangs. */
function onEach(act: (machine: StandMachine, stand: Stand) => unknown, fallback?: string): Run {
  return (stand, words) => {
    const machines = stand.named(words, fallback);
    const hung = machines.find(({ disk }) => disk.state === "hang");
    if (hung) throw new StandRefusal(`The disk of node ${hung.id} hangs; type disk ok ${hung.id} first`);
    return Promise.all(machines.map((one) => act(one, stand)));
  };
}

function splitPart(words: readonly string[]): [MachinePart | undefined, readonly string[]] {
  const part = MACHINE_PARTS.find((one) => one === words[0]);
  return [part, words.slice(part ? 1 : 0)];
}

function kill(stand: Stand, words: readonly string[]): unknown {
  const [part, nodes] = splitPart(words);
  return onEach(async (machine) => {
    if (!part) return await machine.kill();
    machine.signalPart(part, "SIGKILL");
    if (part === "agent") await stand.expect("the agent has ended", () => !machine.node.pid);
  })(stand, nodes);
}

function freeze(stand: Stand, words: readonly string[]): void {
  const [part, nodes] = splitPart(words);
  for (const machine of stand.named(nodes)) {
    if (part) machine.signalPart(part, "SIGSTOP");
    else machine.node.freeze();
  }
}

async function cutPower(machine: StandMachine): Promise<void> {
  await machine.kill();
  await machine.disk.set("fail");
  await machine.disk.set("ok");
}

function wipe(stand: Stand, words: readonly string[]): unknown {
  const isPart = words[0] === "postgres";
  return onEach(async (machine) => {
    await machine.kill();
    await machine.disk.set("ok");
    await removeIfExists(join(machine.node.directory, isPart ? "pg" : ""));
  })(stand, words.slice(isPart ? 1 : 0));
}

async function damage(machine: StandMachine): Promise<void> {
  const [row] = await machine.query(
    "select case when pg_is_in_recovery() then pg_last_wal_replay_lsn() else pg_current_wal_flush_lsn() end - '0/0' as lsn",
    EXPECT_TIMEOUT_MS,
  );
  await machine.kill();
  await damageWal(join(machine.node.directory, "pg"), Number(row?.["lsn"]) - DAMAGE_BEFORE_END_BYTES);
}

/** Kills a machine, and replaces a directory by a copy of another. */
async function copyDisk(machine: StandMachine, source: string, target: string): Promise<void> {
  await machine.kill();
  await removeIfExists(target);
  await runSystemProgram("cp", "-a", source, target);
  // A later loss of power would otherwise empty files that pgraft had synced.
  await runSystemProgram("sync", "--file-system", target);
}

async function rollBack(machine: StandMachine, { root }: Stand): Promise<void> {
  const snapshot = join(root, `snapshot${machine.id}`);
  if (!await pathExists(snapshot)) throw new StandRefusal(`Type snapshot ${machine.id} first`);
  await copyDisk(machine, snapshot, machine.node.directory);
}

async function heal(stand: Stand): Promise<void> {
  await stand.setHogs(0);
  await stand.mendLinks();
  for (const machine of stand.machines) {
    await machine.clock.set(0);
    await machine.setDisk("ok");
    machine.thaw();
    machine.start();
  }
}

function expectWrites(stand: Stand, nodes: readonly string[]): Promise<unknown> {
  const sinceMs = performance.now();
  const writes = ({ id }: StandMachine): boolean =>
    stand.clients.some((one) => one.id === id && one.via === "router" && one.acknowledgedSentMs > sinceMs);
  const machines = stand.named(nodes, "all").filter((one) => stand.dataMachines.includes(one));
  return stand.expect("clients write", () => nodes.length === 0 ? machines.some(writes) : machines.every(writes));
}

async function expectNoWrites(stand: Stand, nodes: readonly string[]): Promise<void> {
  const sinceMs = performance.now();
  const ids = stand.named(nodes, "all").map(({ id }) => id);
  await stand.pause(QUIET_MS);
  const client = stand.clients.find((one) => ids.includes(one.id) && one.acknowledgedSentMs > sinceMs);
  if (client) throw new Error(`A write of the ${client.via} client of node ${client.id} was acknowledged`);
}

function expectOfEach(what: string, holds: (machine: StandMachine) => Promise<boolean>): Run {
  return async (stand, nodes) => {
    for (const machine of stand.named(nodes)) await stand.expect(`node ${machine.id} ${what}`, () => holds(machine));
  };
}

/** Checks the primary's rows against those that were acknowledged to clients. */
async function checkRows(stand: Stand): Promise<void> {
  const violations = await stand.expect("the primary can be checked", async () => {
    using session = present(stand.machine((await stand.leadingView())?.primary?.id), "a primary").connect();
    const found = await stand.findViolations(session);
    // This commit shows that the server was the primary throughout.
    await session.run("select pg_logical_emit_message(true, 'stand', '')", PROBE_TIMEOUT_MS);
    return found;
  });
  if (violations.length > 0) throw new Error(violations.join("\n"));
}

async function expectHealthy(stand: Stand): Promise<void> {
  await stand.expectHealthy();
  await expectWrites(stand, ["all"]);
  await checkRows(stand);
  const ended = stand.clients.map(({ id, via, writer }) => `client = '${via}${id}' and number <= ${writer.last}`);
  const digest = `select count(*), sum(hashtext(client || number)) from stand_rows where ${ended.join(" or ")}`;
  await stand.expect("all copies have the same rows", async () => {
    const all = await Promise.all(stand.dataMachines.map((one) => one.query(digest, PROBE_TIMEOUT_MS)));
    if (new Set(all.map((rows) => JSON.stringify(rows))).size === 1) return true;
    throw new Error(`they have ${JSON.stringify(all.flat())}`);
  });
  stand.roles = await stand.expectHealthy();
}

/** Runs `pgraft ctl` on the leader. A word such as `@standby` is a node's ID, or after `--site` its site. */
async function runCtl(stand: Stand, words: readonly string[]): Promise<string> {
  const machine = stand.machine((await stand.leadingView())?.leader_id) ??
    stand.machines.find(({ isWhole }) => isWhole);
  if (!machine) throw new StandRefusal("No node runs; type start first");
  const args = words.map((word, index) => {
    if (!word.startsWith("@")) return word;
    const id = stand.named([word.slice(1)])[0]?.id;
    return String(words[index - 1] === "--site" ? stand.placeOf(id) : id);
  });
  return await stand.ctl(machine, ...args).catch((error) => {
    throw new StandRefusal(messageOf(error).replace(/^[^]*? failed: /, "ctl failed. "));
  });
}

export const FAULT_COMMANDS: readonly StandCommand[] = [
  [
    "disconnect, d",
    "ONE ANOTHER [both]",
    "Drop packets from ONE to ANOTHER",
    (stand, words) => stand.network.change(between(stand, words), { isCut: true }),
  ],
  [
    "reconnect, r",
    "ONE ANOTHER [both]",
    "Let them pass again",
    (stand, words) => stand.network.change(between(stand, words), { isCut: false }),
  ],
  [
    "brainsplit, b",
    "GROUP [GROUP]",
    "Cut a group off, such as 1,2",
    (stand, [one = "", another = "others", ...more]) =>
      stand.network.change(between(stand, [one, another, "both", ...more]), { isCut: true }),
  ],
  [
    "block",
    "[NODES]",
    "Cut only their PostgreSQL's port off",
    (stand, words) => {
      const ids = stand.named(words).map(({ id }) => id);
      return stand.network.change((_, to) => ids.includes(to), { isPortBlocked: true });
    },
  ],
  [
    "slow",
    "MS [NODES]",
    "Delay their packets, each way",
    (stand, [ms, ...nodes]) =>
      stand.network.change(touching(stand, nodes), { delayMs: numberArgument(ms, "milliseconds", 0, MAX_DELAY_MS) }),
  ],
  [
    "loss",
    "PERCENT [NODES]",
    "Drop that share of their packets",
    (stand, [share, ...nodes]) =>
      stand.network.change(touching(stand, nodes), { lossPercent: numberArgument(share, "a percentage", 0, 99) }),
  ],
  ["flush, f", "", "Mend all links", (stand) => stand.mendLinks()],
  ["statistics, stat", "", "Show the links' faults and drops", printStatistics],

  ["start, st", "[NODES]", "Start nodes; by default all", onEach((one) => one.start(), "all")],
  [
    "stop, sp",
    "[NODES]",
    "Stop nodes cleanly; by default all",
    onEach((one) => {
      one.thaw();
      return one.node.stop();
    }, "all"),
  ],
  ["kill", "[PART] [NODES]", "Send SIGKILL", kill],
  ["freeze", "[PART] [NODES]", "Send SIGSTOP", freeze],
  [
    "thaw",
    "[NODES]",
    "Send SIGCONT; by default to all",
    (stand, words) => stand.named(words, "all").forEach((one) => one.thaw()),
  ],
  ["poweroff", "[NODES]", "Kill, and lose what was not synced", onEach(cutPower)],
  ["wipe", "[postgres] [NODES]", "Kill, and delete the data", wipe],
  ["damage", "[NODES]", "Kill, and zero a sector of recent WAL", onEach(damage)],
  [
    "snapshot",
    "[NODES]",
    "Kill, and keep a copy of the disk",
    onEach((one, { root }) => copyDisk(one, one.node.directory, join(root, `snapshot${one.id}`))),
  ],
  ["rollback", "[NODES]", "Kill, and put that copy back", onEach(rollBack)],
  [
    "disk",
    `${DISK_STATES.join("|")} [NODES]`,
    "Break or mend a disk",
    (stand, [word, ...nodes]) => {
      const state = DISK_STATES.find((one) => one === word);
      if (!state) throw new StandRefusal(`Give one of ${DISK_STATES.join(", ")} first`);
      return Promise.all(stand.named(nodes, state === "ok" ? "all" : "primary").map((one) => one.setDisk(state)));
    },
  ],
  [
    "clock",
    "±SECONDS [NODES]",
    "Set a clock off by so much",
    (stand, [word, ...nodes]) => {
      const seconds = numberArgument(word, "seconds", -MAX_OFFSET_SECONDS, MAX_OFFSET_SECONDS);
      return Promise.all(stand.named(nodes).map(({ clock }) => clock.set(seconds)));
    },
  ],
  [
    "starve",
    "N",
    "Run N busy loops on this machine",
    (stand, [count]) => stand.setHogs(numberArgument(count, "a number", 0, MAX_HOGS)),
  ],
  [
    "program",
    "FILE|own [NODES]",
    "Use another pgraft from the next start",
    async (stand, [file = "", ...nodes]) => {
      const program = file === "own" ? stand.options.program : [await Deno.realPath(file)];
      for (const machine of stand.named(nodes, "all")) machine.install(program);
    },
  ],
  ["heal", "", "End all faults, and start all nodes", heal],

  [
    "ctl",
    "ARGUMENTS",
    "Run pgraft ctl; @primary is an ID",
    async (stand, words) => stand.printLine((await runCtl(stand, words)).trimEnd()),
  ],
  [
    "sql",
    "NODE STATEMENT",
    "Run SQL on a node",
    async (stand, [node = "", ...words]) => {
      for (const machine of stand.named([node])) {
        for (const row of await machine.query(words.join(" "), EXPECT_TIMEOUT_MS)) {
          await stand.printLine(Object.values(row).join(" | "));
        }
      }
    },
  ],
  ["wait", "TIME", "Let a fault last, such as 500ms", (stand, [text = ""]) => {
    const ms = parseDurationMs(text, { unit: "s" });
    if (ms === null || ms > MAX_WAIT_MS) throw new StandRefusal("Give a time of at most a day, such as 3s or 500ms");
    return stand.pause(ms);
  }],
  ["check", "", "Look for lost rows and two primaries", async (stand) => {
    await checkRows(stand);
    await stand.printLine("No acknowledged row is lost or there twice, and no two primaries took writes");
  }],
  ["expect healthy", "", "All serve and agree; nothing is lost", expectHealthy],
  [
    "expect failover",
    "",
    "Another node becomes the primary",
    (stand) =>
      stand.expect("another node is the primary", async () => {
        const id = (await stand.leadingView())?.primary?.id;
        return id !== undefined && id !== stand.roles?.primary?.id;
      }),
  ],
  ["expect no-failover", "", "The epoch stays for 3 s more", async (stand) => {
    await stand.pause(QUIET_MS);
    const { primary } = await stand.expect("a node leads", () => stand.leadingView());
    if (primary?.epoch !== stand.roles?.primary?.epoch) throw new Error("The primary's epoch has ended");
  }],
  ["expect writes", "[NODES]", "Their routers' clients write, or any", expectWrites],
  ["expect no-writes", "[NODES]", "None is acknowledged there for 3 s", expectNoWrites],
  [
    "expect no-leader",
    "[NODES]",
    "They know that nobody leads them",
    expectOfEach("knows no leader", async (one) => (await one.view())?.leader_id === 0),
  ],
  [
    "expect closed",
    "[NODES]",
    "Their PostgreSQL lets no client in",
    expectOfEach(
      "is closed",
      (one) =>
        one.query("select", PROBE_TIMEOUT_MS).then(
          () => false,
          (error) => /^(?:28000|57P03|ECONNREFUSED)$/.test(error.code),
        ),
    ),
  ],
  [
    "expect true",
    "NODE QUERY",
    "A query comes to return true",
    (stand, [node = "", ...words]) =>
      expectOfEach(
        "returns true",
        async (one) => Object.values((await one.query(words.join(" "), PROBE_TIMEOUT_MS))[0] ?? {})[0] === true,
      )(stand, [node]),
  ],
  [
    "expect refusal",
    "NODE",
    "A switchover to NODE is refused",
    async (stand, [node = ""]) => {
      const target = present(stand.named([node])[0], "the target");
      const leader = present(stand.machine((await stand.leadingView())?.leader_id), "the Raft leader");
      // This calls the API for its problem code, because ctl's exit code does not identify a refusal.
      const response = await leader.node.fetchApi("/v1/switchover", {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ target: target.id }),
        signal: stand.signal,
      });
      const answer: { code?: string; detail?: string } = await response.json();
      const isAboutTarget = answer.detail?.includes(`node${target.id} `);
      if (answer.code !== "conflict" || !isAboutTarget) {
        throw new Error(`It was not refused because of node${target.id}: ${JSON.stringify(answer)}`);
      }
      await stand.printLine(`Refused: ${answer.detail}`);
    },
  ],
  [
    "watch",
    "[N]",
    "Print the picture, each second N times",
    async (stand, [count = "1"]) => {
      for (let left = numberArgument(count, "a number", 1, MAX_FRAMES); left > 0 && !stand.signal.aborted; left--) {
        await stand.printLine((await stand.draw(createPaint(false))).join("\n"));
        if (left > 1) await stand.pause(FRAME_MS);
      }
    },
  ],
];
