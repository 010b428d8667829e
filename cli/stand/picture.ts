import type { ClusterJson } from "../../server/schemas/mod.ts";
import { formatCell, type TableCell, tableLines } from "../ctl/table.ts";
import type { Paint } from "../style.ts";
import { fetchMachineView, type StandMachine } from "./machine.ts";
import type { Stand } from "./stand.ts";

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
/** A client whose statement takes longer is shown as waiting. */
const WAITING_MS = 1000;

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
