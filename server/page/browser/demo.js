/** @import { ViewInput } from "./types.ts" */
import { h } from "./dom.js";

/** The page may call only members, so it talks to `pgraft demo` through their key-value store. */
export const DEMO_STATUS_PATH = "/v1/kv/demo/status?stale=true";
const DEMO_REQUEST_PATH = "/v1/kv/demo/request";

/**
 * The buttons that break the demo's cluster. They take one node at a time: without a majority the store could not
 * pass on the request to bring them back.
 *
 * @param {ViewInput} input
 */
export function demoPanel({ app, overview: { cluster } }) {
  const isWhole = cluster.service?.code === "writable";
  const isMissing = cluster.members.some(({ state }) => state === "stopped");
  /** @type {(selector: string, label: string, value: string, isOn: boolean) => ReturnType<typeof h>} */
  const button = (selector, label, value, isOn) =>
    h(selector, {
      type: "button",
      disabled: !isOn,
      // The node that takes the request may be killed before it answers.
      onclick: () =>
        app.call("PUT", DEMO_REQUEST_PATH, { value }).catch(() => {}),
    }, label);
  return h(
    "section.panel.demo",
    { "aria-label": "Demo" },
    h(
      "p",
      {},
      h("strong", {}, "This is a demo. "),
      app.state.answers.demo?.value?.value ?? "",
    ),
    h(
      "div.row",
      {},
      button("button.primary", "Kill the primary", "kill", isWhole),
      button("button", "Freeze it", "freeze", isWhole),
      button(
        "button",
        "Bring it back",
        "mend",
        isMissing && cluster.has_quorum,
      ),
    ),
  );
}
