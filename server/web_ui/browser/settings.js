/**
 * The settings view, and the actions that change or roll back the configuration that all nodes share.
 *
 * @module
 */
/** @import { ActionPlan, BodyFor, PageAction, PageView, ResponseFrom } from "./core/types.ts" */
import { call, requestTo } from "./core/api.js";
import { dataTable, differenceText, panel, quiet, warningText, withResponse } from "./core/components.js";
import { actionButton } from "./core/dialog.js";
import { h, tag } from "./core/dom.js";
import { nodeName, shellQuote } from "./core/format.js";

const HBA_PREFIX = "hba.";

/** @param {readonly string[] | null} parameters Those that need a restart; null if that is unknown. */
function restartNotice(parameters) {
  if (parameters === null) return "Some parameters take effect only after a restart.";
  if (parameters.length === 0) return "The change applies to all nodes immediately. No sessions are terminated.";
  return `${parameters.join(", ")} will take effect after a restart. Nodes are not restarted automatically.`;
}

/**
 * Previews a change of the configuration. Running it fails if someone else has changed the configuration since.
 *
 * @param {"POST /v1/config" | "POST /v1/config/rollback"} route
 * @param {BodyFor<"POST /v1/config" | "POST /v1/config/rollback">} body
 * @returns {Promise<ActionPlan>}
 */
async function planConfigChange(route, body) {
  const checked = await call(route, { body: { ...body, dry_run: true } });
  const { changes, version } = checked;
  const restarts = checked.needs_restart ?? null;
  if (changes.length === 0) return { effects: ["No changes to apply."], run: null };
  return {
    effects: [...changes.map(differenceText), restartNotice(restarts)],
    async run() {
      const applied = await call(route, { body: { ...body, expected_version: version } });
      return `Configuration version ${applied.version} applied.`;
    },
  };
}

/**
 * Returns the request body that sets a pg_hba rule, a cluster setting or a parameter. A null value resets it.
 *
 * @param {string} name
 * @param {string | null} value
 */
async function settingBody(name, value) {
  if (name.startsWith(HBA_PREFIX)) return { hba: { [name.slice(HBA_PREFIX.length)]: value } };
  if (value !== null && name === "hba_order") return { hba_order: value.split(/\s*,\s*/) };
  const { cluster } = await call("GET /v1/config");
  // Any name that is not one of pgraft's own settings is taken for a PostgreSQL parameter.
  const section = name in cluster ? "cluster" : "parameters";
  return { [section]: { [name]: value } };
}

/**
 * Sets or resets one setting. The arguments prefill the dialog.
 *
 * @param {string} [name]
 * @param {string} [value]
 * @returns {PageAction}
 */
export function settingAction(name = "", value = "") {
  return {
    title: "Change a setting on all nodes",
    verb: "Apply",
    permission: "administer",
    fields: [
      { name: "name", label: "Parameter, or hba.NAME for a pg_hba rule", value: name, isRequired: true },
      { name: "value", label: "Value (leave empty to reset)", value },
      { name: "comment", label: "Comment (optional)" },
    ],
    command({ name = "", value = "", comment }) {
      const quotedName = shellQuote(name.trim() || "NAME");
      const isReset = name !== "" && value.trim() === "";
      const change = isReset ? `--unset ${quotedName}` : `${quotedName}=${shellQuote(value.trim() || "VALUE")}`;
      const commentFlag = comment ? ` --comment ${shellQuote(comment)}` : "";
      return `pgraft ctl config set ${change}${commentFlag}`;
    },
    async plan({ name = "", value = "", comment }) {
      const body = await settingBody(name.trim(), value.trim() || null);
      return await planConfigChange("POST /v1/config", { ...body, comment });
    },
  };
}

/**
 * @param {number} version
 * @returns {PageAction}
 */
export function rollbackAction(version) {
  return {
    title: `Roll back to configuration version ${version}`,
    verb: "Roll back",
    permission: "administer",
    command: () => `pgraft ctl config rollback ${version}`,
    plan: () => planConfigChange("POST /v1/config/rollback", { version }),
  };
}

/** @param {ResponseFrom<"GET /v1/config">} config */
function settingsTable({ version, cluster, parameters, hba, members }) {
  const rules = Object.fromEntries((hba ?? []).map(({ name, rule }) => [`${HBA_PREFIX}${name}`, rule]));
  const rows = Object.entries({ ...cluster, ...parameters, ...rules }).map(([name, value]) => {
    const pendingMembers = members.filter(({ pending_restart }) => pending_restart.includes(name));
    const waiting = pendingMembers.map(({ id }) => nodeName(id)).join(", ");
    return [
      tag("code", name),
      [
        value === null ? quiet("Requires the administer permission.") : tag("code", value),
        waiting && warningText(`Restart pending on ${waiting}.`),
      ],
      actionButton("Change…", settingAction(name, value ?? "")),
    ];
  });
  return [
    dataTable(["Name", "Value", "Action"], rows, "No settings."),
    quiet(`Configuration version ${version}. See `, h("a", { href: "#/history" }, "History"), " for earlier versions."),
  ];
}

/** @type {PageView} */
export const SETTINGS_VIEW = {
  reads: () => [requestTo("GET /v1/config")],
  render: () =>
    panel(
      "Cluster settings",
      actionButton("Set a parameter…", settingAction()),
      withResponse("GET /v1/config", settingsTable),
    ),
};
