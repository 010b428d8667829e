/**
 * A minimal virtual DOM. Views describe elements with {@linkcode h}, and {@linkcode drawInto} updates the document to
 * match. No HTML is ever parsed, so text from the server cannot inject markup.
 *
 * @module
 */
/** @import { Markup, Tag } from "./types.ts" */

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
 * @returns {(Tag | string)[]} `null` and `false` become empty text, so that their siblings keep their positions.
 */
function flatten(markup) {
  if (Array.isArray(markup)) return markup.flatMap(flatten);
  if (markup === null || markup === false) return [""];
  return [typeof markup === "object" ? /** @type {Tag} */ (markup) : `${markup}`];
}

/**
 * Sets an event handler, styles or an attribute. Styles are never removed, so an element that is reused must specify
 * the same CSS properties in every render.
 *
 * @param {Element & ElementCSSInlineStyle} element
 * @param {string} name
 * @param {unknown} value
 */
function setProp(element, name, value) {
  if (name.startsWith("on")) {
    Reflect.set(element, name, value ?? null);
  } else if (name === "style") {
    // The content security policy forbids the `style` attribute.
    for (const [property, text] of Object.entries(value ?? {})) element.style.setProperty(property, text);
  } else if (value === undefined || value === null || value === false) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value === true ? "" : `${value}`);
  }
}

/**
 * @param {Element} parent
 * @param {Node | undefined} old
 * @param {Tag | string} wanted
 * @returns {Node} The old node, updated in place, or a new one if it is of another type.
 */
function patch(parent, old, wanted) {
  if (typeof wanted === "string") {
    if (!(old instanceof Text)) return document.createTextNode(wanted);
    if (old.data !== wanted) old.data = wanted;
    return old;
  }

  const before = old && DRAWN.get(old);
  const canReuse = before?.name === wanted.name;
  const namespace = wanted.name === "svg" ? SVG : parent.namespaceURI;
  const element = /** @type {HTMLElement} */ (canReuse ? old : document.createElementNS(namespace, wanted.name));
  const oldProps = canReuse ? before.props : {};
  // Visit the old names too, so that attributes and handlers that are no longer wanted are removed.
  for (const name of Object.keys({ ...oldProps, ...wanted.props })) {
    const value = wanted.props[name];
    if (name !== "key" && value !== oldProps[name]) setProp(element, name, value);
  }
  DRAWN.set(element, wanted);
  drawInto(element, wanted.children);
  return element;
}

/**
 * Updates an element's children to match the markup. Nodes are reused, which preserves focus and selection.
 *
 * @param {Element} parent
 * @param {Markup} markup
 */
export function drawInto(parent, markup) {
  // Match children by key. Those without a key are matched in order.
  const existingByKey = Map.groupBy(parent.childNodes, (old) => DRAWN.get(old)?.props.key);
  const nodes = flatten(markup).map((wanted) => {
    const key = typeof wanted === "string" ? undefined : wanted.props.key;
    return patch(parent, existingByKey.get(key)?.shift(), wanted);
  });

  const kept = new Set(nodes);
  for (const old of [...parent.childNodes]) {
    if (!kept.has(old)) old.remove();
  }

  // Move only the nodes that are out of order, because moving one loses its focus.
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}
