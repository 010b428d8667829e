/** @import { MemberJson, MemberVitalsJson, PageView, ViewInput } from "./types.ts" */
import {
  maintenanceAction,
  reloadAction,
  restartAction,
  switchoverAction,
} from "./cluster_actions.js";
import { actionButton } from "./dialog.js";
import { h } from "./dom.js";
import { countText, nodeName, sizeText, timeText } from "./format.js";
import {
  dataTable,
  factList,
  missingMembers,
  panel,
  quiet,
  tokenMay,
  whenRead,
} from "./parts.js";
import { roleText, stateText } from "./scene.js";

const LOG_LINES = 100;

/** @param {ViewInput} input */
function memberOf({ app, overview }) {
  return overview.cluster.members.find(({ id }) =>
    `${id}` === app.state.route[1]
  );
}

/**
 * @param {ViewInput} input
 * @param {MemberJson} member
 * @param {MemberVitalsJson | undefined} vitals
 */
function factsOf({ overview, nowMs }, member, vitals) {
  const { cluster } = overview;
  const { upstream_id: upstream, order, host, port, tags } = member;
  const sessions = vitals?.sessions ?? null;
  const lag = `${sizeText(member.lag_bytes ?? 0)} to receive, ${
    sizeText(member.replay_lag_bytes ?? 0)
  } to replay`;
  return factList([
    [
      "Role",
      `${roleText(cluster, member)}, ${stateText(overview, member)}${
        member.maintenance ? ", in maintenance" : ""
      }`,
    ],
    ["Trouble", member.trouble ?? member.config?.fault ?? null],
    [
      "Streams from",
      upstream ? `${nodeName(cluster, upstream)}; ${lag}` : null,
    ],
    [
      "Sessions",
      sessions === null
        ? null
        : `${countText(sessions)} of ${vitals?.connection_limit}`,
    ],
    ["Waits for a restart", member.config?.pending_restart.join(", ") ?? null],
    [
      "PostgreSQL",
      host ? `${member.postgresql_version} at ${host}:${port}` : null,
    ],
    ["WAL", member.lsn ? `${member.lsn} on timeline ${member.timeline}` : null],
    ["pgraft", `${vitals?.version} at ${member.api}`],
    ["Raft", `${member.raft} at ${member.raft_address}`],
    [
      "Tags",
      Object.entries(tags).flatMap(([name, value]) =>
        value === true ? name : []
      ).join(", "),
    ],
    [
      "Last task",
      order
        ? `${order.kind} at ${
          timeText(order.at_ms, nowMs)
        }: ${order.state} ${order.why}`
        : null,
    ],
  ]);
}

/** @param {MemberVitalsJson["disks"]} disks */
function disksOf(disks) {
  if (disks.length === 0) return quiet("The node has not reported its disks.");
  return disks.map(({ path, free_bytes: free, size_bytes: size }) =>
    h(
      "div.disk",
      {},
      h("code", {}, path),
      h("span.bar", { style: { "--share": `${1 - free / size}` } }),
      h("small", {}, `${sizeText(free)} of ${sizeText(size)} free`),
    )
  );
}

/** @param {ViewInput} input */
function slotsOf({ app }) {
  return whenRead(
    app.state.answers.slots,
    ({ slots, missing }) =>
      missing.length > 0 ? missingMembers(missing) : dataTable(
        ["Slot", "Type", "Reader", "Keeps", "May keep more"],
        slots.map((slot) => [
          slot.name,
          slot.database ? `${slot.type}, in ${slot.database}` : slot.type,
          slot.wal_status === "lost"
            ? "has lost WAL"
            : slot.active
            ? "connected"
            : "none",
          sizeText(slot.retained_bytes),
          slot.safe_bytes === null
            ? "no limit"
            : sizeText(Math.max(0, slot.safe_bytes)),
        ]),
        "It has no replication slots.",
      ),
  );
}

/**
 * @param {ViewInput} input
 * @param {MemberJson} member
 */
function logPanel({ app, overview }, { id, kind }) {
  const isServer = app.state.route[2] === "postgresql";
  const tabs = [
    h(
      "a.tab",
      { href: `#/node/${id}`, "aria-current": !isServer && "true" },
      "pgraft",
    ),
    kind === "data" &&
    h("a.tab", {
      href: `#/node/${id}/postgresql`,
      "aria-current": isServer && "true",
    }, "PostgreSQL"),
  ];
  if (!tokenMay(overview, "administer")) {
    return panel("Log", null, quiet("Only administrators see the logs."));
  }
  return panel(
    "Log",
    tabs,
    whenRead(
      app.state.answers.log,
      ({ lines }) =>
        h(
          "div.log",
          { tabindex: 0, role: "group", "aria-label": "Log lines" },
          h("pre", {}, lines.join("\n")),
        ),
    ),
  );
}

/** @type {PageView} One node. */
export const NODE_VIEW = {
  reads(input) {
    const member = memberOf(input);
    if (!member) return {};
    const isServer = input.app.state.route[2] === "postgresql";
    return {
      ...member.kind === "data" && { slots: `/v1/slots?node=${member.id}` },
      ...tokenMay(input.overview, "administer") &&
        {
          log:
            `/v1/nodes/${member.id}/logs?lines=${LOG_LINES}&postgresql=${isServer}`,
        },
    };
  },
  render(input) {
    const { cluster, members } = input.overview;
    const member = memberOf(input);
    if (!member) return quiet("This node is not a member.");
    const { id, name, kind, maintenance } = member;
    const vitals = members.find((one) => one.id === id);
    const actions = kind === "data" && [
      id !== cluster.primary?.id &&
      actionButton(
        input,
        "Make it the primary…",
        switchoverAction(cluster, id),
      ),
      actionButton(input, "Restart…", restartAction(cluster, `${id}`)),
      actionButton(input, "Reload…", reloadAction(cluster, `${id}`)),
      actionButton(
        input,
        maintenance ? "End maintenance…" : "Maintenance…",
        maintenanceAction(member),
      ),
    ];
    return [
      h(
        "div.columns",
        {},
        panel(name, actions, factsOf(input, member, vitals)),
        panel("Disks", null, disksOf(vitals?.disks ?? [])),
      ),
      kind === "data" && panel("Replication slots", null, slotsOf(input)),
      logPanel(input, member),
    ];
  },
};
