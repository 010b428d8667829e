import { escapeLine, type Paint, type TextStyle } from "../style.ts";
import {
  asObject,
  formatField,
  type JsonFields,
  numberField,
  objectsField,
  stringField,
} from "./json_fields.ts";
import type { TableCell } from "./table.ts";

/** Columns that {@linkcode postgresCells} fills. */
export const POSTGRES_COLUMNS: readonly string[] = [
  "TIMELINE",
  "LAG",
  "SYNC",
];

const STATE_STYLES: ReadonlyMap<string, TextStyle> = new Map([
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
export function formatRoundedBytes(bytes: number): string {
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
export function stateCell(member: JsonFields): TableCell {
  const style = STATE_STYLES.get(formatField(member, "state"));
  const text = formatMemberState(member);
  return style === undefined ? text : { text, style };
}

/**
 * Formats a member's state, with the progress of a running clone.
 *
 * @param member The member, of `/v1/cluster`.
 * @returns Such as `streaming`, or `cloning 45 %`.
 */
export function formatMemberState(member: JsonFields): string {
  const state = formatField(member, "state");
  const copy = asObject(member["copy"]);
  const totalBytes = numberField(copy, "total_bytes") ?? 0;
  if (totalBytes === 0) return state;
  const share = (numberField(copy, "done_bytes") ?? 0) / totalBytes;
  return `${state} ${Math.min(100, Math.floor(share * 100))} %`;
}

/**
 * Checks whether a member has PostgreSQL.
 *
 * @param member The member, of `/v1/cluster`.
 * @returns True if the member has a timeline field.
 */
export function hasPostgres(member: JsonFields): boolean {
  return numberField(member, "timeline") !== null;
}

function syncIds(cluster: JsonFields): readonly unknown[] {
  const ids = asObject(cluster["sync"])["standbys"];
  return Array.isArray(ids) ? ids : [];
}

function lagText(member: JsonFields): string {
  const bytes = numberField(member, "lag_bytes");
  return bytes === null ? "-" : formatRoundedBytes(bytes);
}

/**
 * Formats a member's timeline, lag and sync state.
 *
 * @param cluster `/v1/cluster`.
 * @param member One of its members.
 * @returns Cells for {@linkcode POSTGRES_COLUMNS}.
 */
export function postgresCells(
  cluster: JsonFields,
  member: JsonFields,
): TableCell[] {
  if (!hasPostgres(member)) return POSTGRES_COLUMNS.map(() => "-");
  const timeline = numberField(member, "timeline") ?? 0;
  const isStandby = stringField(member, "role") !== "primary";
  // The sync rule also lists a standby that is down, although commits do not wait for it.
  const holds = syncIds(cluster).includes(numberField(member, "id")) &&
    stringField(member, "state") === "streaming";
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
export function serviceLines(answer: JsonFields, paint: Paint): string[] {
  const service = asObject(answer["service"]);
  const text = stringField(service, "text");
  if (text === null) return [];
  const next = stringField(service, "next");
  const style = service["writable"] !== true
    ? "red"
    : next === null
    ? "green"
    : "yellow";
  return [
    paint(style, escapeLine(text)),
    ...(next === null ? [] : [escapeLine(`Next: ${next}`)]),
  ];
}

/**
 * Lists a member's tags, maintenance mode and pending operator actions.
 *
 * @param member The member, of `/v1/cluster`.
 * @returns For example `restart pending, nofailover`. May be empty.
 */
export function formatMemberNotes(member: JsonFields): string {
  const config = asObject(member["config"]);
  const pending = config["pending_restart"];
  const tags = Object.entries(asObject(member["tags"])).filter((
    [name, value],
  ) => value === true || (name === "cascade_from" && value !== null));
  return [
    ...(member["maintenance"] === true ? ["maintenance"] : []),
    ...(Array.isArray(pending) && pending.length > 0
      ? ["restart pending"]
      : []),
    ...(stringField(config, "fault") === null ? [] : ["settings refused"]),
    ...tags.map(([name, value]) => value === true ? name : `${name}=${value}`),
  ].join(", ");
}

/** Describes the synchronous mode and the sync rule. */
function describeSync(cluster: JsonFields): string[] {
  const sync = asObject(cluster["sync"]);
  const mode = stringField(sync, "mode");
  if (mode === null) return [];
  const required = numberField(sync, "required") ?? 0;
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
  cluster: JsonFields,
): { readonly text: string; readonly style: TextStyle } | null {
  const members = objectsField(cluster, "members");
  if (!members.some(hasPostgres)) return null;
  const primary = asObject(cluster["primary"]);
  const id = numberField(primary, "id");
  const member = members.find((one) => numberField(one, "id") === id) ?? {};
  const degraded = asObject(cluster["sync"])["degraded"] === true;
  // Only the member's own agent reports its role.
  const isHeard = stringField(member, "role") === "primary";
  const words = [
    ...(id === null ? ["no open primary; pgraft ctl explain tells why"] : [
      `primary ${formatField(member, "name")} (${id})`,
      ...(isHeard ? [] : ["NOT REPORTING; pgraft ctl explain tells why"]),
      `epoch ${formatField(primary, "epoch")}`,
      `timeline ${formatField(primary, "timeline")}`,
    ]),
    ...describeSync(cluster),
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
export function memberProblemLines(cluster: JsonFields): string[] {
  return objectsField(cluster, "members").flatMap((member) => {
    const trouble = stringField(member, "trouble") ?? "";
    const change = asObject(member["role_change"]);
    const failed = stringField(change, "trouble") ?? "";
    const name = `${formatField(member, "name")} (${
      formatField(member, "id")
    })`;
    return [
      ...(trouble === "" ? [] : [`${name}: ${trouble}`]),
      ...(failed === "" ? [] : [
        `${name}: on_role_change for ${formatField(change, "role")} ${failed}`,
      ]),
    ];
  });
}

/**
 * Extracts the sync rules from a response or an error.
 *
 * @param from The response body.
 * @returns The description of each rule.
 */
export function syncRulesField(from: JsonFields): string[] {
  const rules = from["rules"];
  return Array.isArray(rules) ? rules.map(String) : [];
}

/** The phases of a change of primary, in their order. */
export const FAILOVER_PHASES = [
  "detect",
  "seal",
  "promote",
  "barrier",
  "open",
] as const;

/**
 * Formats the duration of each phase of a change of primary.
 *
 * @param record The history record.
 * @returns For example `seal 31 ms, promote 20 ms`; empty if no duration is known.
 */
export function formatPhases(record: JsonFields): string {
  const phases = asObject(record["phases_ms"]);
  return FAILOVER_PHASES.flatMap((phase) => {
    const ms = numberField(phases, phase);
    return ms === null ? [] : [`${phase} ${ms} ms`];
  }).join(", ");
}
