import { oneLine, type Paint, type Style } from "../style.ts";
import {
  numberAt,
  type Shape,
  shape,
  shapesAt,
  shown,
  textAt,
} from "./json_fields.ts";
import type { Cell } from "./table.ts";

/** Columns that {@linkcode postgresCells} fills. */
export const POSTGRES_COLUMNS: readonly string[] = [
  "TIMELINE",
  "LAG",
  "SYNC",
];

const STATE_STYLES: ReadonlyMap<string, Style> = new Map([
  ["running", "green"],
  ["streaming", "green"],
  ["starting", "yellow"],
  ["rewinding", "yellow"],
  ["cloning", "yellow"],
  ["stopped", "red"],
  ["failed", "red"],
  ["sealed", "red"],
]);

const UNITS = ["kB", "MB", "GB", "TB"] as const;

/**
 * Formats a size with a rounded unit.
 *
 * @param bytes The size.
 * @returns `512 B`, `1.5 MB`.
 */
export function shownBytes(bytes: number): string {
  let amount = bytes;
  let unit = "B";
  for (const next of UNITS) {
    if (amount < 1024) break;
    amount /= 1024;
    unit = next;
  }
  const digits = unit === "B" || amount >= 100 ? 0 : 1;
  return `${amount.toFixed(digits)} ${unit}`;
}

/**
 * Formats a member's state as a table cell.
 *
 * @param member The member, of `/v1/cluster`.
 * @returns The cell, coloured by health.
 */
export function stateCell(member: Shape): Cell {
  const style = STATE_STYLES.get(shown(member, "state"));
  const text = stateText(member);
  return style === undefined ? text : { text, style };
}

/**
 * Formats a member's state, with the progress of a running clone.
 *
 * @param member The member, of `/v1/cluster`.
 * @returns Such as `streaming`, or `cloning 45 %`.
 */
export function stateText(member: Shape): string {
  const state = shown(member, "state");
  const copy = shape(member["copy"]);
  const totalBytes = numberAt(copy, "total_bytes") ?? 0;
  if (totalBytes === 0) return state;
  const share = (numberAt(copy, "done_bytes") ?? 0) / totalBytes;
  return `${state} ${Math.min(100, Math.floor(share * 100))} %`;
}

/**
 * Checks whether a member has PostgreSQL.
 *
 * @param member The member, of `/v1/cluster`.
 * @returns True if the member has a timeline field.
 */
export function hasPostgres(member: Shape): boolean {
  return numberAt(member, "timeline") !== null;
}

function syncIds(cluster: Shape): readonly unknown[] {
  const ids = shape(cluster["sync"])["standbys"];
  return Array.isArray(ids) ? ids : [];
}

function lagText(member: Shape): string {
  const bytes = numberAt(member, "lag_bytes");
  return bytes === null ? "-" : shownBytes(bytes);
}

/**
 * Formats a member's timeline, lag and sync state.
 *
 * @param cluster `/v1/cluster`.
 * @param member One of its members.
 * @returns Cells for {@linkcode POSTGRES_COLUMNS}.
 */
export function postgresCells(cluster: Shape, member: Shape): Cell[] {
  if (!hasPostgres(member)) return POSTGRES_COLUMNS.map(() => "-");
  const timeline = numberAt(member, "timeline") ?? 0;
  const isStandby = textAt(member, "role") !== "primary";
  // The sync rule also lists a standby that is down, although commits do not wait for it.
  const holds = syncIds(cluster).includes(numberAt(member, "id")) &&
    textAt(member, "state") === "streaming";
  return [
    timeline === 0 ? "-" : String(timeline),
    isStandby ? lagText(member) : "-",
    isStandby ? holds ? "yes" : "no" : "-",
  ];
}

/**
 * Describes whether clients can write now, then what the operator should do.
 *
 * @param answer `/v1/cluster` or `/v1/explain`.
 * @param paint How to colour.
 * @returns The lines; none for a cluster without PostgreSQL or a node of an older version.
 */
export function serviceLines(answer: Shape, paint: Paint): string[] {
  const service = shape(answer["service"]);
  const text = textAt(service, "text");
  if (text === null) return [];
  const next = textAt(service, "next");
  const style = service["writable"] !== true
    ? "red"
    : next === null
    ? "green"
    : "yellow";
  return [
    paint(style, oneLine(text)),
    ...(next === null ? [] : [oneLine(`Next: ${next}`)]),
  ];
}

/**
 * Lists a member's tags, maintenance mode and pending operator actions.
 *
 * @param member The member, of `/v1/cluster`.
 * @returns For example `restart pending, nofailover`. May be empty.
 */
export function noteText(member: Shape): string {
  const config = shape(member["config"]);
  const pending = config["pending_restart"];
  const tags = Object.entries(shape(member["tags"])).filter(([name, value]) =>
    value === true || (name === "cascade_from" && value !== null)
  );
  return [
    ...(member["maintenance"] === true ? ["maintenance"] : []),
    ...(Array.isArray(pending) && pending.length > 0
      ? ["restart pending"]
      : []),
    ...(textAt(config, "fault") === null ? [] : ["settings refused"]),
    ...tags.map(([name, value]) => value === true ? name : `${name}=${value}`),
  ].join(", ");
}

/** Describes the synchronous mode and the sync rule. */
function syncWords(cluster: Shape): string[] {
  const sync = shape(cluster["sync"]);
  const mode = textAt(sync, "mode");
  if (mode === null) return [];
  const required = numberAt(sync, "required") ?? 0;
  const held = required === 0
    ? "commits wait for no standby"
    : `commits need ${required} of ${
      syncIds(cluster).join(", ") || "nobody yet"
    }`;
  const degraded = sync["degraded"] === true ? ["DEGRADED"] : [];
  return [`mode ${mode}`, held, ...degraded];
}

/**
 * Summarizes the cluster's primary and sync rule.
 *
 * @param cluster `/v1/cluster`.
 * @returns The line and its colour, or null if no member has PostgreSQL.
 */
export function postgresLine(
  cluster: Shape,
): { readonly text: string; readonly style: Style } | null {
  const members = shapesAt(cluster, "members");
  if (!members.some(hasPostgres)) return null;
  const primary = shape(cluster["primary"]);
  const id = numberAt(primary, "id");
  const member = members.find((one) => numberAt(one, "id") === id) ?? {};
  const degraded = shape(cluster["sync"])["degraded"] === true;
  // Only the member's own agent reports its role.
  const isHeard = textAt(member, "role") === "primary";
  const words = [
    ...(id === null ? ["no open primary; pgraft ctl explain tells why"] : [
      `primary ${shown(member, "name")} (${id})`,
      ...(isHeard ? [] : ["NOT REPORTING; pgraft ctl explain tells why"]),
      `epoch ${shown(primary, "epoch")}`,
      `timeline ${shown(primary, "timeline")}`,
    ]),
    ...syncWords(cluster),
  ];
  const style = id === null || !isHeard ? "red" : degraded ? "yellow" : "green";
  return { text: words.join(", "), style };
}

/**
 * Lists the problems that members report.
 *
 * @param cluster `/v1/cluster`.
 * @returns One line per problem.
 */
export function troubleLines(cluster: Shape): string[] {
  return shapesAt(cluster, "members").flatMap((member) => {
    const trouble = textAt(member, "trouble") ?? "";
    const change = shape(member["role_change"]);
    const failed = textAt(change, "trouble") ?? "";
    const name = `${shown(member, "name")} (${shown(member, "id")})`;
    return [
      ...(trouble === "" ? [] : [`${name}: ${trouble}`]),
      ...(failed === ""
        ? []
        : [`${name}: on_role_change for ${shown(change, "role")} ${failed}`]),
    ];
  });
}

/**
 * Extracts the sync rules from a response or an error.
 *
 * @param from The response body.
 * @returns The description of each rule.
 */
export function rulesAt(from: Shape): string[] {
  const rules = from["rules"];
  return Array.isArray(rules) ? rules.map(String) : [];
}

/** The phases of a change of primary, in their order. */
export const PHASES = ["detect", "seal", "promote", "barrier", "open"] as const;

/**
 * Formats the duration of each phase of a change of primary.
 *
 * @param record The history record.
 * @returns For example `seal 31 ms, promote 20 ms`; empty if no duration is known.
 */
export function shownPhases(record: Shape): string {
  const phases = shape(record["phases_ms"]);
  return PHASES.flatMap((phase) => {
    const ms = numberAt(phases, phase);
    return ms === null ? [] : [`${phase} ${ms} ms`];
  }).join(", ");
}
