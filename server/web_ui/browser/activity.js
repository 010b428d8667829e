/**
 * The activity view: the busy sessions of each node as a tree of lock waits, and the most expensive statements.
 *
 * @module
 */
/** @import { OverviewJson, PageAction, PageView, ResponseFrom, SessionJson } from "./core/types.ts" */
import { call, requestTo } from "./core/api.js";
import { commandBox, dataTable, missingMembers, panel, quiet, withResponse } from "./core/components.js";
import { actionButton } from "./core/dialog.js";
import { h, tag } from "./core/dom.js";
import { ageText, countText, durationText, nodeName } from "./core/format.js";

/** A session that waits for synchronous standbys has already committed locally. */
const NOT_ROLLED_BACK =
  "The commit is not rolled back: it becomes visible, but a failover may lose it. The client receives no confirmation.";

/**
 * Cancels a statement or terminates a session. The request includes its start time, so that it cannot hit a later
 * statement or a reused PID.
 *
 * @param {"cancel" | "terminate"} kind
 * @param {SessionJson} session
 * @returns {PageAction}
 */
function signalAction(kind, session) {
  const { pid, node, node_id: id, user, statement } = session;
  const cancels = kind === "cancel";
  const start = cancels ? session.statement_start ?? "" : session.session_start;

  const effects = [`The session belongs to ${user ?? "autovacuum"} on ${node}.`];
  if (statement) effects.push(statement);
  if (cancels) effects.push("The client receives an error and stays connected.");
  else if (session.waits_for_standbys) effects.push(NOT_ROLLED_BACK);
  else effects.push("The client is disconnected, and any open transaction is rolled back.");

  return {
    title: `${cancels ? "Cancel the statement of" : "Terminate"} session ${pid}`,
    verb: cancels ? "Cancel the statement" : "Terminate",
    permission: "operate",
    command: () => `pgraft ctl database session ${kind} ${nodeName(id)} ${pid}`,
    plan: () => ({
      effects,
      async run() {
        const sent = await call(`POST /v1/nodes/:id/${kind}`, { id, body: { pid, start } });
        const endedText = cancels ? "The statement has ended." : "The session was terminated.";
        const text = sent.ended ? endedText : "The signal was sent, but has not taken effect yet.";
        return sent.waited_for_standbys ? `${text} ${NOT_ROLLED_BACK}` : text;
      },
    }),
  };
}

/**
 * Puts each waiting session below the one that blocks it. Idle sessions that block nobody are left out.
 *
 * @param {readonly SessionJson[]} sessions Those of one member.
 * @returns {{ session: SessionJson, depth: number }[]}
 */
export function sessionTree(sessions) {
  const busy = sessions.filter(({ state, blocking }) => blocking || state !== "idle");
  const byPid = new Map(busy.map((session) => [session.pid, session]));
  // In a lock queue, every earlier session blocks a session. It is shown below the one that holds the lock.
  const children = Map.groupBy(busy, (session) => {
    const blockers = session.blocked_by.map((pid) => byPid.get(pid)).filter((blocker) => blocker !== undefined);
    return blockers.find(({ blocked_by }) => blocked_by.length === 0) ?? blockers[0];
  });

  /** @type {Map<SessionJson, number>} */
  const depths = new Map();
  /** @type {(session: SessionJson, depth: number) => void} */
  const visit = (session, depth) => {
    if (depths.has(session)) return;
    depths.set(session, depth);
    for (const child of children.get(session) ?? []) visit(child, depth + 1);
  };
  const roots = children.get(undefined) ?? [];
  for (const session of roots) visit(session, 0);
  // The sessions of a deadlock have no root, so the first pass has missed them.
  for (const session of busy) visit(session, 0);
  return [...depths].map(([session, depth]) => ({ session, depth }));
}

const MAX_INDENTS = 4;

/**
 * Describes what a session is doing. Waiting takes precedence, so only the head of a lock chain is a problem.
 *
 * @param {SessionJson} session
 */
function sessionStatus({ waits_for_standbys, blocked_by: blockers, blocking, state, wait_event: wait }) {
  if (waits_for_standbys) return { tone: "warning", text: "waiting for standbys" };
  if (blockers.length > 0) {
    // PostgreSQL reports a prepared transaction as PID 0.
    const names = blockers.map((pid) => pid || "a prepared transaction");
    return { tone: "warning", text: `blocked by ${names.join(", ")}` };
  }
  if (blocking) return { tone: "problem", text: `blocking others, ${state}` };
  if (state !== "active") return { tone: "ok", text: state ?? "starting" };
  return { tone: "ok", text: wait ? `running, ${wait}` : "running" };
}

/**
 * @param {SessionJson} session
 * @param {number} depth
 */
function sessionRow(session, depth) {
  const { pid, user, database, application, client, statement, state } = session;
  const { tone, text: status } = sessionStatus(session);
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
    tag(
      "div",
      tag("p", tag("strong", pid), " ", tag("span.doing", status), ` for ${ageText(session.state_ms ?? 0)}`),
      tag("small", who.filter(Boolean).join(" ")),
      statement !== null && tag("pre", statement),
      session.waits_for_standbys &&
        quiet("This statement cannot be canceled: an unreplicated commit would be reported as successful."),
    ),
    tag(
      "div.row",
      state === "active" && !session.waits_for_standbys && actionButton("Cancel…", signalAction("cancel", session)),
      actionButton("Terminate…", signalAction("terminate", session)),
    ),
  );
}

/** @param {ResponseFrom<"GET /v1/statistics">} statistics */
function statementsTable({ statements }) {
  if (!statements) {
    return [
      quiet("Requires pg_stat_statements in database postgres. Adding it may restart the nodes, one at a time:"),
      commandBox("pgraft ctl database extension add pg_stat_statements --database postgres"),
    ];
  }
  const rows = statements.map((row) => [
    row.statement === null ? quiet("Requires the administer permission.") : tag("pre", row.statement),
    row.database,
    countText(row.calls),
    durationText(row.mean_ms),
    durationText(row.total_ms),
  ]);
  return dataTable(
    ["Statement", "Database", "Calls", "Mean", "Total"],
    rows,
    "No statements have run on this primary yet.",
  );
}

/**
 * Renders a panel for each node, the primary first.
 *
 * @param {OverviewJson} overview
 * @param {ResponseFrom<"GET /v1/sessions">} response
 */
function sessionPanels(overview, { sessions, totals, missing }) {
  const primary = overview.cluster.primary?.id;
  const members = totals.toSorted((a, b) => Number(b.node_id === primary) - Number(a.node_id === primary));
  const panels = members.map(({ node, node_id: id, sessions: total }) => {
    const tree = sessionTree(sessions.filter(({ node_id }) => node_id === id));
    const rows = tree.map(({ session, depth }) => sessionRow(session, depth));
    return panel(
      id === primary ? `${node} (primary)` : node,
      tag("span.quiet", countText(total, "session")),
      rows.length === 0 ? quiet("No active statements or open transactions.") : tag("ul.stack", rows),
    );
  });
  return [panels, missing.length > 0 && missingMembers(missing)];
}

/** @type {PageView} */
export const ACTIVITY_VIEW = {
  reads: () => [requestTo("GET /v1/sessions", { shared: true }), requestTo("GET /v1/statistics")],
  render: (overview) => [
    withResponse("GET /v1/sessions", (response) => sessionPanels(overview, response)),
    panel(
      "Statements",
      tag("span.quiet", "on the primary, by total time"),
      withResponse("GET /v1/statistics", statementsTable),
    ),
  ],
};
