/** @import { BackupsJson, MemberJson, MemberVitalsJson, OverviewJson, PageView, ResponseFrom, SessionJson } from "./types.ts" */
import {
  backupAction,
  endUpgradeAction,
  maintenanceAction,
  reloadAction,
  replaceAction,
  restartAction,
  restoreAction,
  rollbackAction,
  settingAction,
  signalAction,
  switchoverAction,
  upgradeAction,
} from "./actions.js";
import { requestTo } from "./connection.js";
import { actionButton } from "./dialog.js";
import {
  commandBox,
  dataTable,
  differenceText,
  diskBar,
  factList,
  flag,
  h,
  missingMembers,
  panel,
  quiet,
  tag,
  tokenMay,
  whenRead,
} from "./dom.js";
import { ageText, asSentence, byId, countText, nodeName, sizeText, spanText, timeText } from "./format.js";
import { changeTitle, copyText, roleText, stateText } from "./picture.js";
import { nodeNowMs, state } from "./state.js";

const LOG_LINES = 100;

/** @param {OverviewJson} overview */
function memberOf(overview) {
  return overview.cluster.members.find(({ id }) => `${id}` === state.route[1]);
}

/**
 * @param {OverviewJson} overview
 * @param {MemberJson} member
 * @param {MemberVitalsJson | undefined} vitals
 */
function factsOf(overview, member, vitals) {
  const { cluster } = overview;
  const { upstream_id: upstream, order, host, port, tags } = member;
  const sessions = vitals?.sessions ?? null;
  const lag = `${sizeText(member.lag_bytes ?? 0)} to receive, ${sizeText(member.replay_lag_bytes ?? 0)} to replay`;
  return factList([
    [
      "Role",
      `${roleText(cluster, member)}, ${stateText(overview, member)}${copyText(member)}` +
      (member.maintenance ? ", in maintenance" : ""),
    ],
    ["Trouble", member.trouble ?? member.config?.fault ?? null],
    ["Streams from", upstream ? `${nodeName(upstream)}; ${lag}` : null],
    ["Sessions", sessions === null ? null : `${countText(sessions)} of ${vitals?.connection_limit}`],
    ["Waits for a restart", member.config?.pending_restart.join(", ") ?? null],
    ["PostgreSQL", host ? `${member.postgresql_version} at ${host}:${port}` : null],
    ["WAL", member.lsn ? `${member.lsn} on timeline ${member.timeline}` : null],
    ["pgraft", `${vitals?.version} at ${member.api}`],
    ["Raft", `${member.raft} at ${member.raft_address}`],
    ["Tags", Object.entries(tags).flatMap(([name, value]) => value === true ? name : []).join(", ")],
    ["Last task", order ? `${order.kind} at ${timeText(order.at_ms)}: ${order.state} ${order.why}` : null],
  ]);
}

/** @param {MemberVitalsJson["disks"]} disks */
function disksOf(disks) {
  if (disks.length === 0) return quiet("The node has not reported its disks.");
  return disks.map((disk) => diskBar(disk.path, disk));
}

function slotsOf() {
  return whenRead(
    "GET /v1/slots",
    ({ slots, missing }) =>
      missing.length > 0 ? missingMembers(missing) : dataTable(
        ["Slot", "Type", "Reader", "Keeps", "May keep more"],
        slots.map((slot) => [
          slot.name,
          slot.database ? `${slot.type}, in ${slot.database}` : slot.type,
          slot.wal_status === "lost" ? "has lost WAL" : slot.active ? "connected" : "none",
          sizeText(slot.retained_bytes),
          slot.safe_bytes === null ? "no limit" : sizeText(Math.max(0, slot.safe_bytes)),
        ]),
        "It has no replication slots.",
      ),
  );
}

/** @param {MemberJson} member */
function logPanel({ id, kind }) {
  const isServer = state.route[2] === "postgresql";
  const tabs = [
    h("a.tab", { href: `#/node/${id}`, "aria-current": !isServer && "true" }, "pgraft"),
    kind === "data" &&
    h("a.tab", { href: `#/node/${id}/postgresql`, "aria-current": isServer && "true" }, "PostgreSQL"),
  ];
  if (!tokenMay("administer")) return panel("Log", null, quiet("Only administrators see the logs."));
  return panel(
    "Log",
    tabs,
    whenRead(
      "GET /v1/nodes/:id/logs",
      ({ lines }) =>
        h("div.log", { tabindex: 0, role: "group", "aria-label": "Log lines" }, tag("pre", lines.join("\n"))),
    ),
  );
}

/** @type {PageView} One node. */
export const NODE_VIEW = {
  reads(overview) {
    const member = memberOf(overview);
    if (!member) return [];
    const { id, kind } = member;
    const postgresql = state.route[2] === "postgresql";
    return [
      ...kind === "data" ? [requestTo("GET /v1/slots", { node: id })] : [],
      ...tokenMay("administer") ? [requestTo("GET /v1/nodes/:id/logs", { id, lines: LOG_LINES, postgresql })] : [],
    ];
  },
  render(overview) {
    const { cluster, members } = overview;
    const member = memberOf(overview);
    if (!member) return quiet("This node is not a member.");
    const { id, name, kind, maintenance } = member;
    const vitals = byId(members, id);
    const actions = kind === "data" && [
      id !== cluster.primary?.id && actionButton("Make it the primary…", switchoverAction(cluster, id)),
      actionButton("Restart…", restartAction(cluster, `${id}`)),
      actionButton("Reload…", reloadAction(cluster, `${id}`)),
      actionButton(maintenance ? "End maintenance…" : "Maintenance…", maintenanceAction(member)),
    ];
    return [
      tag(
        "div.columns",
        panel(
          name,
          vitals?.answers ? actions : actionButton("Replace…", replaceAction(member)),
          factsOf(overview, member, vitals),
        ),
        panel("Disks", null, disksOf(vitals?.disks ?? [])),
      ),
      kind === "data" && panel("Replication slots", null, slotsOf()),
      logPanel(member),
    ];
  },
};

/**
 * Puts each waiting session below the one that blocks it. Idle sessions that block nobody are left out.
 *
 * @param {readonly SessionJson[]} sessions Those of one member.
 * @returns {{ session: SessionJson, depth: number }[]}
 */
export function sessionTree(sessions) {
  const busy = sessions.filter(({ state, blocking }) => blocking || state !== "idle");
  const byPid = new Map(busy.map((one) => [one.pid, one]));
  // In a lock queue, every earlier session blocks a session. It is shown below the one that holds the lock.
  const children = Map.groupBy(busy, ({ blocked_by: pids }) => {
    const blockers = pids.flatMap((pid) => byPid.get(pid) ?? []);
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
  // The sessions of a deadlock have no root, and are found in the second pass.
  for (const session of [...children.get(undefined) ?? [], ...busy]) visit(session, 0);
  return [...depths].map(([session, depth]) => ({ session, depth }));
}

const MAX_INDENTS = 4;

/**
 * @param {SessionJson} session
 * @returns {[tone: string, text: string]}
 */
function doingOf({ waits_for_standbys, blocked_by: blockers, blocking, state, wait }) {
  if (waits_for_standbys) return ["warning", "waits for standbys"];
  if (blockers.length > 0) {
    return ["warning", `waits for ${blockers.map((pid) => pid || "a prepared transaction").join(", ")}`];
  }
  if (blocking) return ["problem", `blocks others, ${state}`];
  return ["ok", state !== "active" ? state ?? "starting" : wait ? `running, ${wait}` : "running"];
}

/**
 * @param {SessionJson} session
 * @param {number} depth
 */
function sessionRow(session, depth) {
  const { pid, user, database, application, client, statement, state } = session;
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
    tag(
      "div",
      tag("p", tag("strong", pid), " ", tag("span.doing", doing), ` for ${ageText(session.state_ms ?? 0)}`),
      tag("small", who.filter(Boolean).join(" ")),
      statement !== null && tag("pre", statement),
      session.waits_for_standbys &&
        quiet("It can't be cancelled: its client would be told of a commit that no standby holds."),
    ),
    tag(
      "div.row",
      state === "active" && !session.waits_for_standbys && actionButton("Cancel…", signalAction("cancel", session)),
      actionButton("Terminate…", signalAction("terminate", session)),
    ),
  );
}

function statementsOf() {
  return whenRead("GET /v1/statistics", ({ statements }) =>
    statements
      ? dataTable(
        ["Statement", "Database", "Calls", "Mean", "Total"],
        statements.map((one) => [
          one.statement === null ? quiet("Only administrators see it.") : tag("pre", one.statement),
          one.database,
          countText(one.calls),
          spanText(one.mean_ms),
          spanText(one.total_ms),
        ]),
        "None has run on this primary yet.",
      )
      : [
        quiet(
          "This needs pg_stat_statements in the database postgres. Adding it may restart the nodes, one at a time:",
        ),
        commandBox("pgraft ctl extension add pg_stat_statements --database postgres"),
      ]);
}

/** @type {PageView} What the database does now. */
export const ACTIVITY_VIEW = {
  reads: () => [requestTo("GET /v1/sessions", { shared: true }), requestTo("GET /v1/statistics")],
  render: (overview) => [
    whenRead("GET /v1/sessions", ({ sessions, totals, missing }) => {
      const primary = overview.cluster.primary?.id;
      const members = totals.toSorted((a, b) => Number(b.member_id === primary) - Number(a.member_id === primary));
      return [
        members.map(({ member, member_id: id, sessions: total }) => {
          const tree = sessionTree(sessions.filter(({ member_id }) => member_id === id));
          return panel(
            `${member}${id === primary ? ", the primary" : ""}`,
            tag("span.quiet", countText(total, "session")),
            tree.length === 0
              ? quiet("No statement runs, and no transaction is open.")
              : tag("ul.stack", tree.map(({ session, depth }) => sessionRow(session, depth))),
          );
        }),
        missing.length > 0 && missingMembers(missing),
      ];
    }),
    panel("Statements", tag("span.quiet", "on the primary, by their total time"), statementsOf()),
  ],
};

function changesOf() {
  return whenRead(
    "GET /v1/failover/history",
    ({ history }) =>
      dataTable(
        ["When", "What", "Why", "Pause of writes"],
        history.map((record) => [
          timeText(record.lost_at_ms),
          record.from ? h("a", { href: `#/change/${record.epoch}` }, changeTitle(record)) : changeTitle(record),
          [
            record.detail,
            record.possible_loss ? flag(`Commits may have been lost, because ${record.possible_loss}.`) : null,
          ],
          record.gap_ms === null ? "–" : spanText(record.gap_ms),
        ]),
        "There is no database yet.",
      ),
  );
}

function versionsOf() {
  return whenRead(
    "GET /v1/config/history",
    ({ versions }) =>
      dataTable(
        ["When", "Who and why", "Differences", "Version"],
        versions.map(({ version, at_ms: atMs, author, comment, changes }, at) => [
          timeText(atMs),
          [author, comment && quiet(comment)],
          changes ? tag("pre", changes.map(differenceText).join("\n")) : "The version before it is gone.",
          at === 0 ? `${version}, in force` : actionButton(`Back to ${version}…`, rollbackAction(version)),
        ]),
        "There is no database yet.",
      ),
  );
}

/** @type {Record<string, string>} What a call asks for, by its method and path. `@` is the node or name in the path. */
const DEEDS = {
  "POST switchover": "switch over",
  "POST failover": "fail over",
  "POST pause": "pause failover",
  "POST resume": "resume failover",
  "POST config": "change the configuration",
  "POST config/rollback": "go back to an earlier configuration",
  "POST schedule": "run a job",
  "POST upgrade": "upgrade PostgreSQL",
  "POST backup-job": "run a backup job",
  "POST nodes/@/restart": "restart @",
  "POST nodes/@/reload": "reload @",
  "POST nodes/@/stop": "stop @",
  "POST nodes/@/reinit": "copy the database anew to @",
  "POST nodes/@/cancel": "cancel a statement on @",
  "POST nodes/@/terminate": "end a session on @",
  "PUT nodes/@/maintenance": "switch the maintenance of @",
  "DELETE nodes/@": "remove @",
  "POST join-tokens": "make a join token",
  "POST tokens": "make a token",
  "DELETE tokens/@": "revoke the token @",
  "POST page/links": "make a link to this page",
  "POST page/session": "sign in",
  "POST users": "create a user",
  "POST users/password": "set a password",
  "POST databases": "create a database",
};

/** @param {ResponseFrom<"GET /v1/audit">["calls"][number]} entry */
export function deedText({ caller, call, request, outcome }) {
  const [, what = ""] = /(?<=\/(?:nodes|tokens))\/([^/]+)/.exec(call) ?? [];
  const deed = DEEDS[call.replace("/v1/", "").replace(what && `/${what}`, what && "/@")] ?? `call ${call}`;
  const details = request.replaceAll(
    /\S+=(null|false|\(\))|\b(expected_version|author|comment|verifier|start)\b\S*/g,
    "",
  )
    .match(/\S+/g)?.join(", ")
    .replaceAll(/\b(target|from)=(\d+)/g, (_, key, id) => `${key === "from" ? key : "to"} ${nodeName(+id)}`)
    .replaceAll("=", " ").replaceAll(/[()]/g, "");
  const who = caller === "local operator"
    ? "An operator on the node"
    : caller.replace(/^token (.+?)(-[\da-f]{8})?$/, "$1");
  const end = outcome === "done" ? "" : ` The answer was: ${outcome.replaceAll("_", " ")}.`;
  const suffix = details ? ` (${details})` : "";
  return `${who} asked to ${deed.replace("@", () => +what ? nodeName(+what) : what)}${suffix}.${end}`;
}

function callsOf() {
  if (!tokenMay("administer")) return quiet("Only administrators see this.");
  return whenRead("GET /v1/audit", ({ calls, missing }) => [
    dataTable(
      ["When", "What", "Where"],
      calls.map((one) => [timeText(one.at_ms), deedText(one), quiet(`on ${one.member}, from ${one.from}`)]),
      "Nobody has changed anything yet.",
    ),
    missingMembers(missing),
  ]);
}

/** @type {PageView} Changes of primary and of the configuration, and who did what. */
export const HISTORY_VIEW = {
  reads: () => [
    requestTo("GET /v1/failover/history"),
    requestTo("GET /v1/config/history"),
    ...tokenMay("administer") ? [requestTo("GET /v1/audit", { limit: 100 })] : [],
  ],
  render: () => [
    panel("Changes of primary", null, changesOf()),
    panel("Configuration", null, versionsOf()),
    panel("Who did what", null, callsOf()),
  ],
};

/** @type {PageView} The configuration that all members share. */
export const SETTINGS_VIEW = {
  reads: () => [requestTo("GET /v1/config")],
  render: () =>
    panel(
      "Settings of all nodes",
      actionButton("Set a parameter…", settingAction()),
      whenRead("GET /v1/config", ({ version, cluster, parameters, hba, members }) => {
        const rules = Object.fromEntries((hba ?? []).map(({ name, rule }) => [`hba.${name}`, rule]));
        const rows = Object.entries({ ...cluster, ...parameters, ...rules }).map(([name, value]) => {
          const waiting = members.filter(({ pending_restart }) => pending_restart.includes(name)).map(({ id }) =>
            nodeName(id)
          ).join(", ");
          return [
            tag("code", name),
            [
              value === null ? quiet("Only administrators see it.") : tag("code", value),
              waiting && flag(`It waits for a restart of ${waiting}.`),
            ],
            actionButton("Change…", settingAction(name, value ?? "")),
          ];
        });
        return [
          dataTable(["Name", "Value", "Action"], rows, "Nothing is set."),
          quiet(`This is version ${version}. `, h("a", { href: "#/history" }, "The history"), " has the earlier ones."),
        ];
      }),
    ),
};

/** @param {ResponseFrom<"GET /v1/upgrade">} answer */
function upgradePanel({ upgrade }) {
  const { stage = "", steps = [], notes = [] } = upgrade ?? {};
  const startMs = steps[0]?.at_ms ?? 0;
  return panel(
    "Major upgrade",
    ["preparing", "holding", "paused"].includes(stage)
      ? actionButton("Cancel…", endUpgradeAction("cancel"))
      : stage === "open"
      ? actionButton("Finish…", endUpgradeAction("finish"))
      : stage !== "committed" && actionButton("Rehearse or upgrade…", upgradeAction(upgrade)),
    upgrade && factList([
      [
        upgrade.dry_run ? "Rehearsal" : "Upgrade",
        `${upgrade.from} to ${upgrade.to ?? "?"}: ${stage.replace("_", " ")}`,
      ],
      ["Begun", `${timeText(startMs)} by ${upgrade.author}`],
      ["pg_upgrade in the rehearsal", upgrade.rehearsal_ms && spanText(upgrade.rehearsal_ms)],
      ["Clients waited", upgrade.pause_ms && spanText(upgrade.pause_ms)],
    ]),
    dataTable(
      ["After", "Step"],
      steps.map(({ at_ms, text }) => [spanText(at_ms - startMs), text]),
      "There was none yet.",
    ),
    notes.map((note) => flag(note)),
  );
}

/** @type {PageView} */
export const UPGRADE_VIEW = {
  reads: () => [requestTo("GET /v1/upgrade")],
  render: () => whenRead("GET /v1/upgrade", upgradePanel),
};

/** @param {BackupsJson} backups */
function archivePanel({ health, archive, key, jobs }) {
  if (!health) {
    return panel(
      "No backups are set up",
      null,
      quiet(
        "Standbys repeat a DROP TABLE at once. To go back to any second, run this on any member. Nothing restarts:",
      ),
      tag("pre", "pgraft ctl backup setup s3://BUCKET/PREFIX"),
      quiet("The target may also be a directory that all members share."),
    );
  }
  /** @param {number | null} [atMs] */
  const time = (atMs) => atMs ? timeText(atMs) : null;
  const job = jobs.at(-1);
  return panel(
    health.text,
    [
      actionButton("Back up…", backupAction()),
      actionButton("Restore…", restoreAction(archive?.archived_at_ms ?? nodeNowMs())),
    ],
    tag("div", health.problems.map((text) => flag(asSentence(text)))),
    factList([
      ["Target", archive?.target ?? null],
      [
        "Key",
        key &&
        [
          key.id,
          key.encrypts ? "encrypts" : "proves but does not encrypt",
          key.is_kept ? "a copy is confirmed" : "no copy is confirmed",
        ].join(", "),
      ],
      ["Reaches back to", time(archive?.restorable_from_ms)],
      ["Archived up to", archive && `${time(archive.archived_at_ms) ?? "its start"}, ${archive.lsn}`],
      [
        "Gaps",
        archive && (archive.gaps.map((gap) => `after ${time(gap.after_ms)}: ${gap.why}`).join("; ") || "none"),
      ],
      ["Last test restore", time(archive?.tested_at_ms)],
      ["Last job", job ? `${job.kind}, ${job.state}${job.text && `: ${job.text}`}` : null],
    ]),
  );
}

/** @type {PageView} The archive and its base backups. */
export const BACKUPS_VIEW = {
  reads: () => [requestTo("GET /v1/backups")],
  render: () =>
    whenRead("GET /v1/backups", (all) => [
      archivePanel(all),
      all.health &&
      panel(
        "Base backups",
        null,
        dataTable(
          ["Ended", "Backup", "Type", "Stored", "Made on", "State"],
          all.backups.toReversed().map((one) => [
            timeText(one.ended_at_ms),
            one.name ? `${one.id}, ${one.name}` : one.id,
            one.parent ? "incremental" : "full",
            sizeText(one.stored_bytes),
            nodeName(one.member_id),
            one.damage ?? one.bad_page ??
              [one.is_tested && "tested", one.is_kept && "kept", one.is_standalone && "no later WAL"].filter(Boolean)
                .join(", "),
          ]),
          "There is none yet.",
        ),
      ),
    ]),
};
