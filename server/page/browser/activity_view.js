/** @import { PageView, SessionJson, ViewInput } from "./types.ts" */
import { signalAction } from "./data_actions.js";
import { actionButton } from "./dialog.js";
import { h } from "./dom.js";
import { ageText, countText } from "./format.js";
import { missingMembers, panel, quiet, whenRead } from "./parts.js";
import { sessionTree } from "./session_tree.js";

const MAX_INDENTS = 4;

/**
 * @param {SessionJson} session
 * @returns {[tone: string, text: string]}
 */
function doingOf(
  { waits_for_standbys, blocked_by: blockers, blocking, state, wait },
) {
  if (waits_for_standbys) return ["warning", "waits for standbys"];
  if (blockers.length > 0) {
    return [
      "warning",
      `waits for ${
        blockers.map((pid) => pid || "a prepared transaction").join(", ")
      }`,
    ];
  }
  if (blocking) return ["problem", `blocks others, ${state}`];
  return [
    "ok",
    state !== "active"
      ? state ?? "starting"
      : wait
      ? `running, ${wait}`
      : "running",
  ];
}

/**
 * @param {ViewInput} input
 * @param {SessionJson} session
 * @param {number} depth
 */
function sessionRow(input, session, depth) {
  const { pid, user, database, application, client, statement, state } =
    session;
  const [tone, doing] = doingOf(session);
  const who = [
    user ?? "autovacuum",
    database && `in ${database}`,
    client && `from ${client}`,
    application && `(${application})`,
  ];
  return h(
    `li.session.${tone}`,
    {
      key: `${pid} ${session.session_start}`,
      "aria-level": depth + 1,
      style: { "--depth": `${Math.min(depth, MAX_INDENTS)}` },
    },
    h(
      "div",
      {},
      h(
        "p",
        {},
        h("strong", {}, pid),
        " ",
        h("span.doing", {}, doing),
        ` for ${ageText(session.state_ms ?? 0)}`,
      ),
      h("small", {}, who.filter(Boolean).join(" ")),
      statement !== null && h("pre", {}, statement),
      session.waits_for_standbys &&
        quiet(
          "It can't be cancelled: its client would be told of a commit that no standby holds.",
        ),
    ),
    h(
      "div.row",
      {},
      state === "active" && !session.waits_for_standbys &&
        actionButton(input, "Cancel…", signalAction("cancel", session)),
      actionButton(input, "Terminate…", signalAction("terminate", session)),
    ),
  );
}

/** @type {PageView} What the database does now. */
export const ACTIVITY_VIEW = {
  reads: () => ({ sessions: "/v1/sessions?shared=true" }),
  render: (input) =>
    whenRead(
      input.app.state.answers.sessions,
      ({ sessions, totals, missing }) => {
        const primary = input.overview.cluster.primary?.id;
        const members = totals.toSorted((a, b) =>
          Number(b.member_id === primary) - Number(a.member_id === primary)
        );
        return [
          members.map(({ member, member_id: id, sessions: total }) => {
            const tree = sessionTree(
              sessions.filter(({ member_id }) => member_id === id),
            );
            return panel(
              `${member}${id === primary ? ", the primary" : ""}`,
              h("span.quiet", {}, countText(total, "session")),
              tree.length === 0
                ? quiet("No statement runs, and no transaction is open.")
                : h(
                  "ul.stack",
                  {},
                  tree.map(({ session, depth }) =>
                    sessionRow(input, session, depth)
                  ),
                ),
            );
          }),
          missing.length > 0 && missingMembers(missing),
        ];
      },
    ),
};
