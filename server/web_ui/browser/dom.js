/** @import { ConfigChangeJson, Markup, OverviewJson, Tag, ResponseFrom, RouteName } from "./types.ts" */
import { asSentence, sizeText } from "./format.js";
import { state } from "./state.js";

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Node, Tag>} What each element was last drawn from. */
const DRAWN = new WeakMap();

/**
 * Describes an element. A string among its children is always text, and never markup.
 *
 * @param {string} selector The element's name, with classes after dots: `p.note`.
 * @param {Record<string, unknown>} props
 * @param {Markup[]} children
 * @returns {Tag}
 */
export function h(selector, props = {}, ...children) {
  const [name = "", ...classes] = selector.split(".");
  return { name, props: classes.length > 0 ? { class: classes.join(" "), ...props } : props, children };
}

/**
 * An element without attributes.
 *
 * @param {string} selector
 * @param {Markup[]} children
 */
export function tag(selector, ...children) {
  return h(selector, {}, ...children);
}

/**
 * @param {Markup} markup
 * @returns {(Tag | string)[]} Nothing becomes an empty text, so that the siblings keep their places.
 */
function flatten(markup) {
  if (Array.isArray(markup)) return markup.flatMap(flatten);
  if (markup === null || markup === false) return [""];
  return [typeof markup === "object" ? /** @type {Tag} */ (markup) : `${markup}`];
}

/**
 * @param {Element & ElementCSSInlineStyle} element
 * @param {string} name
 * @param {unknown} value
 */
function setProp(element, name, value) {
  if (name.startsWith("on")) Reflect.set(element, name, value ?? null);
  else if (name === "style") {
    // The content security policy forbids the `style` attribute.
    for (const [property, text] of Object.entries(value ?? {})) element.style.setProperty(property, text);
  } else if (value === undefined || value === null || value === false) {
    element.removeAttribute(name);
  } else element.setAttribute(name, value === true ? "" : `${value}`);
}

/**
 * @param {Element} parent
 * @param {Node | undefined} old
 * @param {Tag | string} wanted
 * @returns {Node} The old node if it can be changed into the wanted one.
 */
function patch(parent, old, wanted) {
  if (typeof wanted === "string") {
    if (!(old instanceof Text)) return document.createTextNode(wanted);
    if (old.data !== wanted) old.data = wanted;
    return old;
  }
  const before = old && DRAWN.get(old);
  const isSame = before?.name === wanted.name;
  const namespace = wanted.name === "svg" ? SVG : parent.namespaceURI;
  const element = /** @type {HTMLElement} */ (isSame ? old : document.createElementNS(namespace, wanted.name));
  const former = isSame ? before.props : {};
  for (const name of Object.keys({ ...former, ...wanted.props })) {
    const value = wanted.props[name];
    if (name !== "key" && value !== former[name]) setProp(element, name, value);
  }
  DRAWN.set(element, wanted);
  drawInto(element, wanted.children);
  return element;
}

/**
 * Makes an element's children match the markup. It changes as little as it can, so focus and selection stay.
 *
 * @param {Element} parent
 * @param {Markup} markup
 */
export function drawInto(parent, markup) {
  const olds = Map.groupBy(parent.childNodes, (old) => DRAWN.get(old)?.props.key);
  const nodes = flatten(markup).map((wanted) => {
    const key = typeof wanted === "string" ? undefined : wanted.props.key;
    return patch(parent, olds.get(key)?.shift(), wanted);
  });
  const kept = new Set(nodes);
  for (const old of [...parent.childNodes]) if (!kept.has(old)) old.remove();
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

const LOW_DISK_SHARE = 0.15;
const RIGHTS = ["read", "operate", "administer"];

/** @param {OverviewJson["right"]} right */
export function tokenMay(right) {
  return RIGHTS.indexOf(state.overview?.right ?? "") >= RIGHTS.indexOf(right);
}

/**
 * @param {string} title
 * @param {Markup} tools What stands beside the title.
 * @param {Markup[]} content
 */
export function panel(title, tools, ...content) {
  return tag("section.panel", tag("header", tag("h2", title), tag("div.row", tools)), content);
}

/** @param {Markup[]} text */
export function quiet(...text) {
  return tag("p.quiet", text);
}

/** @param {Markup[]} text A warning. */
export function flag(...text) {
  return tag("p.flag", text);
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
  const row = (cells) => tag("tr", cells.map((cell, at) => h("td", { "data-head": heads[at] }, cell)));
  return tag(
    "table",
    tag("thead", tag("tr", heads.map((head) => h("th", { scope: "col" }, head)))),
    tag("tbody", rows.map(row)),
  );
}

/** @param {[string, Markup][]} facts Those without a value are left out. */
export function factList(facts) {
  return tag(
    "dl",
    facts.filter(([, value]) => value !== null && value !== "").map(([name, value]) =>
      h("div", { key: name }, tag("dt", name), tag("dd", value))
    ),
  );
}

/**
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

/** @param {MouseEvent} event */
async function copyCommand({ currentTarget }) {
  if (!(currentTarget instanceof Element)) return;
  const code = currentTarget.previousElementSibling;
  if (code === null) return;
  getSelection()?.selectAllChildren(code);
  // The clipboard API exists only with HTTPS and on loopback.
  if (!isSecureContext) document.execCommand("copy");
  // deno-lint-ignore no-console
  else await navigator.clipboard.writeText(code.textContent ?? "").catch(console.debug);
}

/** @param {string} line */
export function commandBox(line) {
  const isService = state.overview?.members.some(({ runs }) => runs === "systemd");
  const command = isService && line.startsWith("pgraft ") ? `sudo ${line}` : line;
  return tag(
    "div.command",
    tag("code", command),
    h("button.plain", { type: "button", "aria-label": `Copy ${command}`, onclick: copyCommand }, "Copy"),
  );
}

/**
 * Shows what a view has read, and says if it is missing or old.
 *
 * @template {RouteName} K
 * @param {K} name
 * @param {(value: ResponseFrom<K>) => Markup} show
 */
export function whenRead(name, show) {
  const { value = null, error = null } = state.answers[name] ?? {};
  const old = value === null ? "" : " This is its last answer:";
  return tag(
    "div.stack",
    error !== null && flag(asSentence(error), old),
    value === null ? error === null && quiet("Reading…") : show(value),
  );
}

/** @param {readonly { why: string }[]} missing The members that could not be asked. */
export function missingMembers(missing) {
  return tag("div", missing.map(({ why }) => flag(asSentence(why))));
}

/** @param {ConfigChangeJson} change As `pgraft ctl config diff` writes it. */
export function differenceText({ name, from = null, to = null }) {
  if (from === null && to === null) return `~ ${name}`;
  if (to === null) return `- ${name} = ${from}`;
  return from === null ? `+ ${name} = ${to}` : `~ ${name} = ${to} (was ${from})`;
}
