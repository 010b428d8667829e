import { join } from "node:path";
import { pathExists, removeIfThere } from "../../base/mod.ts";
import { killDemoProcesses } from "../demo/session.ts";
import {
  machinesNamed,
  numberArgument,
  type StandCommand,
} from "./arguments.ts";
import {
  damageWal,
  DISK_STATES,
  type DiskState,
  MACHINE_PARTS,
  signalMachinePart,
  type StandMachine,
} from "./machine.ts";
import { flushNetwork } from "./network_commands.ts";
import {
  EXPECT_TIMEOUT_MS,
  expectOnStand,
  setHogs,
  type Stand,
  withMachineSession,
} from "./stand.ts";
import { runSystemProgram, StandRefusal } from "./system.ts";

const MAX_OFFSET_SECONDS = 366 * 86_400;
const MAX_HOGS = 64;

/** The kernel lets no process end, or start, while it waits for a disk. */
function unlessHung(machines: StandMachine[]): StandMachine[] {
  const hung = machines.find(({ disk }) => disk.state() === "hang");
  if (hung) {
    throw new StandRefusal(
      `The disk of node ${hung.id} hangs; type disk ok ${hung.id} first`,
    );
  }
  return machines;
}

/** A command that does the same to each named machine, all at once. */
function onEach(
  act: (machine: StandMachine, stand: Stand) => Promise<void>,
): StandCommand["run"] {
  return (stand, words) =>
    Promise.all(
      unlessHung(machinesNamed(stand, words)).map((one) => act(one, stand)),
    );
}

function start({ node }: StandMachine): void {
  if (node.pid() === null) node.start();
}

function thaw({ node, frozen }: StandMachine): void {
  node.thaw();
  frozen.clear();
}

async function killMachine(
  { node, frozen, directory }: StandMachine,
): Promise<void> {
  await node.kill();
  await killDemoProcesses(directory);
  frozen.clear();
}

async function kill(stand: Stand, words: readonly string[]): Promise<void> {
  const part = MACHINE_PARTS.find((one) => one === words[0]);
  await Promise.all(
    unlessHung(machinesNamed(stand, words.slice(part ? 1 : 0))).map(
      async (machine) => {
        if (!part) return await killMachine(machine);
        signalMachinePart(machine, part, "SIGKILL");
        machine.frozen.delete(part);
        if (part === "agent") {
          await expectOnStand(
            stand,
            "the agent has ended",
            () => machine.node.pid() === null || null,
          );
        }
      },
    ),
  );
}

function freeze(stand: Stand, words: readonly string[]): void {
  const part = MACHINE_PARTS.find((one) => one === words[0]);
  for (const machine of machinesNamed(stand, words.slice(part ? 1 : 0))) {
    if (!part) machine.node.freeze();
    else {
      signalMachinePart(machine, part, "SIGSTOP");
      machine.frozen.add(part);
    }
  }
}

/** A machine needs a reboot after its disk has failed. */
async function setDisk(machine: StandMachine, state: DiskState): Promise<void> {
  const hasFailed = machine.disk.state() === "fail";
  if (hasFailed) await killMachine(machine);
  await machine.disk.set(state);
  if (hasFailed) start(machine);
}

async function cutPower(machine: StandMachine): Promise<void> {
  await killMachine(machine);
  await machine.disk.set("fail");
  await machine.disk.set("ok");
}

function wipe(stand: Stand, words: readonly string[]): Promise<unknown> {
  const isPart = words[0] === "postgres";
  return Promise.all(
    unlessHung(machinesNamed(stand, words.slice(isPart ? 1 : 0))).map(
      async (machine) => {
        await killMachine(machine);
        await machine.disk.set("ok");
        await removeIfThere(join(machine.directory, isPart ? "pg" : ""));
      },
    ),
  );
}

/** The sector lies this far before the end of WAL, among acknowledged commits. */
const DAMAGE_BEFORE_END_BYTES = 4096;

async function damage(machine: StandMachine): Promise<void> {
  const [row] = await withMachineSession(machine, (session) =>
    session.run(
      `select case when pg_is_in_recovery() then pg_last_wal_replay_lsn() else pg_current_wal_flush_lsn() end - '0/0' as lsn`,
      [],
      EXPECT_TIMEOUT_MS,
    ));
  await killMachine(machine);
  await damageWal(
    join(machine.directory, "pg"),
    Number(row?.["lsn"]) - DAMAGE_BEFORE_END_BYTES,
  );
}

function snapshotOf({ root }: Stand, { id }: StandMachine): string {
  return join(root, `snapshot${id}`);
}

async function replaceDirectory(source: string, target: string): Promise<void> {
  await removeIfThere(target);
  await runSystemProgram("cp", "-a", source, target);
}

async function takeSnapshot(
  machine: StandMachine,
  stand: Stand,
): Promise<void> {
  await killMachine(machine);
  await replaceDirectory(machine.directory, snapshotOf(stand, machine));
}

async function rollBack(machine: StandMachine, stand: Stand): Promise<void> {
  const snapshot = snapshotOf(stand, machine);
  if (!await pathExists(snapshot)) {
    throw new StandRefusal(`Type snapshot ${machine.id} first`);
  }
  await killMachine(machine);
  await replaceDirectory(snapshot, machine.directory);
}

async function heal(stand: Stand): Promise<void> {
  await setHogs(stand, 0);
  await flushNetwork(stand);
  for (const machine of stand.machines) {
    await machine.clock.set(0);
    await setDisk(machine, "ok");
    thaw(machine);
    start(machine);
  }
}

/** The commands for processes, disks and clocks. */
export const MACHINE_COMMANDS: readonly StandCommand[] = [
  {
    names: ["start", "st"],
    usage: "[NODES]",
    help: "Start nodes; by default all",
    run: (stand, words) =>
      unlessHung(machinesNamed(stand, words, "all")).forEach(start),
  },
  {
    names: ["stop", "sp"],
    usage: "[NODES]",
    help: "Stop nodes cleanly; by default all",
    run: (stand, words) =>
      Promise.all(
        unlessHung(machinesNamed(stand, words, "all")).map((one) => {
          thaw(one);
          return one.node.stop();
        }),
      ),
  },
  { names: ["kill"], usage: "[PART] [NODES]", help: "Send SIGKILL", run: kill },
  {
    names: ["freeze"],
    usage: "[PART] [NODES]",
    help: "Send SIGSTOP",
    run: freeze,
  },
  {
    names: ["thaw"],
    usage: "[NODES]",
    help: "Send SIGCONT; by default to all",
    run: (stand, words) => machinesNamed(stand, words, "all").forEach(thaw),
  },
  {
    names: ["poweroff"],
    usage: "[NODES]",
    help: "Kill, and lose what was not synced",
    run: onEach(cutPower),
  },
  {
    names: ["wipe"],
    usage: "[postgres] [NODES]",
    help: "Kill, and delete the data",
    run: wipe,
  },
  {
    names: ["damage"],
    usage: "[NODES]",
    help: "Kill, and zero a sector of recent WAL",
    run: onEach(damage),
  },
  {
    names: ["snapshot"],
    usage: "[NODES]",
    help: "Kill, and keep a copy of the disk",
    run: onEach(takeSnapshot),
  },
  {
    names: ["rollback"],
    usage: "[NODES]",
    help: "Kill, and put that copy back",
    run: onEach(rollBack),
  },
  {
    names: ["disk"],
    usage: `${DISK_STATES.join("|")} [NODES]`,
    help: "Break or mend a disk",
    run: (stand, [word, ...nodes]) => {
      const state = DISK_STATES.find((one) => one === word);
      if (!state) {
        throw new StandRefusal(
          `Give one of ${DISK_STATES.join(", ")} first`,
        );
      }
      return Promise.all(
        machinesNamed(stand, nodes, state === "ok" ? "all" : "primary").map((
          one,
        ) => setDisk(one, state)),
      );
    },
  },
  {
    names: ["clock"],
    usage: "±SECONDS [NODES]",
    help: "Set a clock off by so much",
    run: (stand, [word, ...nodes]) => {
      const seconds = numberArgument(
        word,
        "seconds",
        -MAX_OFFSET_SECONDS,
        MAX_OFFSET_SECONDS,
      );
      return Promise.all(
        machinesNamed(stand, nodes).map(({ clock }) => clock.set(seconds)),
      );
    },
  },
  {
    names: ["starve"],
    usage: "N",
    help: "Run N busy loops on this machine",
    run: (stand, [count]) =>
      setHogs(stand, numberArgument(count, "a number", 0, MAX_HOGS)),
  },
  {
    names: ["program"],
    usage: "FILE|own [NODES]",
    help: "Use another pgraft from the next start",
    run: async (stand, [file = "", ...nodes]) => {
      const program = file === "own"
        ? stand.program
        : [await Deno.realPath(file)];
      for (const machine of machinesNamed(stand, nodes, "all")) {
        machine
          .program = program;
      }
    },
  },
  {
    names: ["heal"],
    usage: "",
    help: "End all faults, and start all nodes",
    run: heal,
  },
];
