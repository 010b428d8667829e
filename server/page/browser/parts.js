/** @import { ConfigChangeJson, Markup, OverviewJson, ViewAnswer } from "./types.ts" */
import { h } from "./dom.js";
import { asSentence } from "./format.js";

const RIGHTS = ["read", "operate", "administer"];

/**
 * @param {OverviewJson} overview
 * @param {OverviewJson["right"]} right
 */
export function tokenMay(overview, right) {
  return RIGHTS.indexOf(overview.right) >= RIGHTS.indexOf(right);
}

/**
 * @param {string} title
 * @param {Markup} tools What stands beside the title.
 * @param {Markup[]} content
 */
export function panel(title, tools, ...content) {
  return h(
    "section.panel",
    {},
    h("header", {}, h("h2", {}, title), h("div.row", {}, tools)),
    content,
  );
}

/** @param {Markup[]} text */
export function quiet(...text) {
  return h("p.quiet", {}, text);
}

/**
 * A table whose rows become lists on a narrow screen.
 *
 * @param {string[]} heads
 * @param {Markup[][]} rows
 * @param {string} empty What to say without rows.
 */
export function dataTable(heads, rows, empty) {
  if (rows.length === 0) return quiet(empty);
  /** @param {Markup[]} cells */
  const row = (cells) =>
    h(
      "tr",
      {},
      cells.map((cell, at) => h("td", { "data-head": heads[at] }, cell)),
    );
  return h(
    "table",
    {},
    h(
      "thead",
      {},
      h("tr", {}, heads.map((head) => h("th", { scope: "col" }, head))),
    ),
    h("tbody", {}, rows.map(row)),
  );
}

/** @param {[string, Markup][]} facts Those without a value are left out. */
export function factList(facts) {
  return h(
    "dl",
    {},
    facts.filter(([, value]) => value !== null && value !== "").map((
      [name, value],
    ) => h("div", { key: name }, h("dt", {}, name), h("dd", {}, value))),
  );
}

/** @param {MouseEvent} event */
async function copyCommand({ currentTarget }) {
  if (!(currentTarget instanceof Element)) return;
  const code = currentTarget.previousElementSibling;
  if (code === null) return;
  getSelection()?.selectAllChildren(code);
  // The clipboard's interface exists only with HTTPS and on loopback.
  if (!isSecureContext) document.execCommand("copy");
  else {await navigator.clipboard.writeText(code.textContent ?? "").catch(
      () => {},
    );}
}

/** @param {string} command */
export function commandBox(command) {
  return h(
    "div.command",
    {},
    h("code", {}, command),
    h("button.plain", {
      type: "button",
      "aria-label": `Copy ${command}`,
      onclick: copyCommand,
    }, "Copy"),
  );
}

/**
 * Shows what a view has read, and says if it is missing or old.
 *
 * @template T
 * @param {ViewAnswer<T> | undefined} answer
 * @param {(value: T) => Markup} show
 */
export function whenRead(answer, show) {
  const { value = null, error = null } = answer ?? {};
  const old = value === null ? "" : " This is its last answer:";
  return h(
    "div.stack",
    {},
    error !== null && h("p.flag", {}, asSentence(error), old),
    value === null ? error === null && quiet("Reading…") : show(value),
  );
}

/** @param {readonly { why: string }[]} missing The members that could not be asked. */
export function missingMembers(missing) {
  return h(
    "div",
    {},
    missing.map(({ why }) => h("p.flag", {}, asSentence(why))),
  );
}

/** @param {ConfigChangeJson} change As `pgraft ctl config diff` writes it. */
export function differenceText({ name, from = null, to = null }) {
  if (from === null && to === null) return `~ ${name}`;
  if (to === null) return `- ${name} = ${from}`;
  return from === null
    ? `+ ${name} = ${to}`
    : `~ ${name} = ${to} (was ${from})`;
}
