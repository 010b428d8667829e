import type { ClusterJson } from "../../server/ha/schemas.ts";
import { formatCell, type TableCell, tableLines } from "../ctl/output.ts";
import type { Paint } from "../io.ts";
import { fetchMachineView, type StandMachine } from "./machine.ts";
import type { Stand } from "./stand.ts";
import { StandRefusal } from "./system.ts";

/** A client whose statement takes longer is shown as waiting. */
const WAITING_MS = 1000;

/** A command of the prompt and of scripts. */
export interface StandCommand {
  /** The name, then the short forms. */
  readonly names: readonly string[];
  readonly usage: string;
  readonly help: string;
  readonly run: (
    stand: Stand,
    words: readonly string[],
  ) => Promise<unknown> | void;
}

function idsOf(
  { machines, roles }: Stand,
  word: string,
): (number | undefined)[] {
  const all = machines.map(({ id }) => id);
  const standbys = all.filter((id) => id !== roles.primary?.id);
  if (word === "all") return all;
  if (word === "standbys") return standbys;
  if (word === "primary") return [roles.primary?.id];
  if (word === "leader") return [roles.leader_id];
  const standby = /^standby(\d?)$/.exec(word);
  return [standby ? standbys[Number(standby[1] || 1) - 1] : Number(word)];
}

/** Finds the machines that words name, or else those that `fallback` names. */
export function machinesNamed(
  stand: Stand,
  words: readonly string[],
  fallback = "primary",
): StandMachine[] {
  const names = (words.length > 0 ? words : [fallback]).flatMap((word) =>
    word.toLowerCase().split(",")
  );
  return [
    ...new Set(names.flatMap((name) =>
      idsOf(stand, name).map((id) => {
        const machine = stand.machines.find((one) => one.id === id);
        if (machine) return machine;
        throw new StandRefusal(
          `There is no node "${name}"; name 1 to ${stand.machines.length}, primary, leader, standby1, standbys or all`,
        );
      })
    )),
  ];
}

/** Parses a whole number within bounds. */
export function numberArgument(
  word: string | undefined,
  what: string,
  min: number,
  max: number,
): number {
  const value = /^[+-]?\d+$/.test(word ?? "") ? Number(word) : NaN;
  if (value >= min && value <= max) return value;
  throw new StandRefusal(`Give ${what} first, from ${min} to ${max}`);
}

const COLUMNS = [
  "NODE",
  "HEARS",
  "TERM",
  "LEADER",
  "PRIMARY",
  "STATE",
  "CLIENT",
  "FAULTS",
];

function faultsOf(
  { network }: Stand,
  { id, node, disk, clock, frozen }: StandMachine,
): string {
  const links = network.links.filter(({ to }) => to === id);
  return [
    node.condition() !== "running" && node.condition(),
    ...[...frozen].map((part) => `${part} frozen`),
    disk.state() !== "ok" && `disk ${disk.state()}`,
    clock.offsetSeconds() !== 0 && `clock ${clock.offsetSeconds()} s`,
    links.some(({ delayMs }) => delayMs > 0) && "slow",
    links.some(({ lossPercent }) => lossPercent > 0) && "loss",
  ].filter(Boolean).join(", ");
}

function clientCell({ clients }: Stand, id: number): TableCell {
  const client = clients.all.find((one) =>
    one.id === id && one.via === "router"
  );
  const waitedMs = performance.now() - (client?.waitingSinceMs ?? Infinity);
  if (waitedMs > WAITING_MS) {
    return { text: `waits ${Math.round(waitedMs / 1000)} s`, style: "yellow" };
  }
  return client?.outcome === "writes"
    ? { text: "writes", style: "green" }
    : { text: "fails", style: "red" };
}

function rowOf(
  stand: Stand,
  machine: StandMachine,
  view: ClusterJson | null,
): TableCell[] {
  const { id } = machine;
  const heard = stand.machines.map((other) => {
    const link = stand.network.links.find(({ from, to }) =>
      from === other.id && to === id
    );
    if (!link) return ".";
    return link.isCut || other.node.condition() !== "running" ? "x" : other.id;
  });
  const own = view?.members.find((one) => one.id === id);
  const state = own?.role !== "primary"
    ? own?.state
    : own.open
    ? "primary"
    : "closed";
  return [
    ...[
      id,
      heard.join(" "),
      view?.term,
      view?.leader_id || null,
      view?.primary?.id,
      state,
    ].map(formatCell),
    clientCell(stand, id),
    { text: faultsOf(stand, machine), style: "red" },
  ];
}

/** Draws a row for each node: whose packets reach it, what it believes, and what its router's client gets. */
export async function drawStand(stand: Stand, paint: Paint): Promise<string[]> {
  const rows = await Promise.all(
    stand.machines.map(async (one) =>
      rowOf(stand, one, await fetchMachineView(one))
    ),
  );
  const acknowledged = stand.clients.all.reduce(
    (sum, { last, doubtful }) => sum + last - doubtful.length,
    0,
  );
  return [
    ...tableLines(COLUMNS, rows, paint),
    `${acknowledged} rows acknowledged`,
  ];
}
