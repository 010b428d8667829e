/**
 * The building blocks that the views share: panels, tables, notices and copyable commands.
 *
 * @module
 */
/** @import { ConfigChangeJson, Markup, OverviewJson, ResponseFrom, RouteName } from "./types.ts" */
import { logAndIgnore } from "./api.js";
import { h, tag } from "./dom.js";
import { asSentence, sizeText } from "./format.js";
import { state } from "./state.js";

const LOW_DISK_SHARE = 0.15;
/** Each permission includes those before it. */
const PERMISSIONS = ["read", "operate", "administer"];

/**
 * Whether the user has a permission. This only hides controls; the server enforces it.
 *
 * @param {OverviewJson["permission"]} permission
 */
export function hasPermission(permission) {
  return PERMISSIONS.indexOf(state.overview?.permission ?? "") >= PERMISSIONS.indexOf(permission);
}

/**
 * A titled section of a view.
 *
 * @param {string} title
 * @param {Markup} tools Shown next to the title.
 * @param {Markup[]} content
 */
export function panel(title, tools, ...content) {
  return tag("section.panel", tag("header", tag("h2", title), tag("div.row", tools)), content);
}

/** @param {Markup[]} text Secondary information. */
export function quiet(...text) {
  return tag("p.quiet", text);
}

/** @param {Markup[]} text A warning. */
export function warningText(...text) {
  return tag("p.flag", text);
}

/**
 * A table whose rows become lists on a narrow screen.
 *
 * @param {string[]} heads
 * @param {Markup[][]} rows
 * @param {string} empty Shown instead of the table if there are no rows.
 */
export function dataTable(heads, rows, empty) {
  if (rows.length === 0) return quiet(empty);
  /** @param {Markup[]} cells */
  const row = (cells) => tag("tr", cells.map((cell, column) => h("td", { "data-head": heads[column] }, cell)));
  return tag(
    "table",
    tag("thead", tag("tr", heads.map((head) => h("th", { scope: "col" }, head)))),
    tag("tbody", rows.map(row)),
  );
}

/**
 * A definition list. Entries without a value are omitted.
 *
 * @param {[name: string, value: Markup][]} facts
 */
export function factList(facts) {
  return tag(
    "dl",
    facts.filter(([, value]) => value !== null && value !== "").map(([name, value]) =>
      h("div", { key: name }, tag("dt", name), tag("dd", value))
    ),
  );
}

/**
 * A bar that shows a disk's usage, highlighted when little space is left.
 *
 * @param {string} label
 * @param {{ free_bytes: number, size_bytes: number }} disk
 */
export function diskBar(label, { free_bytes: free, size_bytes: size }) {
  return tag(
    `div.disk.${free < LOW_DISK_SHARE * size ? "warning" : "ok"}`,
    tag("div.row.spread", label, tag("small", `${sizeText(free)} of ${sizeText(size)} free`)),
    h("span.bar", { style: { "--share": `${1 - free / size}` } }),
  );
}

/**
 * Copies the text of a `commandBox`. If that fails, the text remains selected for copying by hand.
 *
 * @param {MouseEvent} event
 */
async function copyCommand({ currentTarget }) {
  if (!(currentTarget instanceof Element)) return;
  const code = currentTarget.previousElementSibling;
  if (code === null) return;
  getSelection()?.selectAllChildren(code);
  // The clipboard API exists only with HTTPS and on loopback.
  if (isSecureContext) await navigator.clipboard.writeText(code.textContent ?? "").catch(logAndIgnore);
  else document.execCommand("copy");
}

/**
 * A shell command with a copy button. Adds `sudo` if pgraft is installed as a service.
 *
 * @param {string} line
 */
export function commandBox(line) {
  const isService = state.overview?.members.some(({ deployment }) => deployment === "systemd");
  const command = isService && line.startsWith("pgraft ") ? `sudo ${line}` : line;
  return tag(
    "div.command",
    tag("code", command),
    h("button.plain", { type: "button", "aria-label": `Copy ${command}`, onclick: copyCommand }, "Copy"),
  );
}

/**
 * Renders the latest response of a route that the view polls, with a notice if it is still loading or is stale.
 *
 * @template {RouteName} K
 * @param {K} name
 * @param {(value: ResponseFrom<K>) => Markup} show
 */
export function withResponse(name, show) {
  const { value = null, error = null } = state.responses[name] ?? {};
  // The notice and the content keep their positions in all three cases, so that the DOM nodes are reused.
  if (error === null) return tag("div.stack", null, value === null ? quiet("Loading…") : show(value));
  if (value === null) return tag("div.stack", warningText(asSentence(error)), null);
  return tag("div.stack", warningText(asSentence(error), " Showing the last data received:"), show(value));
}

/** @param {readonly { reason: string }[]} missing The members that did not respond. */
export function missingMembers(missing) {
  return tag("div", missing.map(({ reason }) => warningText(asSentence(reason))));
}

/**
 * Formats a changed setting as `pgraft ctl config diff` does.
 *
 * @param {ConfigChangeJson} change
 */
export function differenceText({ name, from = null, to = null }) {
  if (from === null && to === null) return `~ ${name}`;
  if (to === null) return `- ${name} = ${from}`;
  return from === null ? `+ ${name} = ${to}` : `~ ${name} = ${to} (was ${from})`;
}
