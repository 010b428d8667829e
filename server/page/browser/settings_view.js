/** @import { PageView } from "./types.ts" */
import { settingAction } from "./data_actions.js";
import { actionButton } from "./dialog.js";
import { h } from "./dom.js";
import { nodeName } from "./format.js";
import { dataTable, panel, quiet, whenRead } from "./parts.js";

/** @type {PageView} The configuration that all members share. */
export const SETTINGS_VIEW = {
  reads: () => ({ config: "/v1/config" }),
  render: (input) =>
    panel(
      "Settings of all nodes",
      actionButton(input, "Set a parameter…", settingAction()),
      whenRead(
        input.app.state.answers.config,
        ({ version, cluster, parameters, hba, members }) => {
          const rules = Object.fromEntries(
            (hba ?? []).map(({ name, rule }) => [`hba.${name}`, rule]),
          );
          const rows = Object.entries({ ...cluster, ...parameters, ...rules })
            .map(([name, value]) => {
              const waiting = members.filter(({ pending_restart }) =>
                pending_restart.includes(name)
              )
                .map(({ id }) => nodeName(input.overview.cluster, id)).join(
                  ", ",
                );
              return [
                h("code", {}, name),
                [
                  value === null
                    ? quiet("Only administrators see it.")
                    : h("code", {}, value),
                  waiting &&
                  h("p.flag", {}, `It waits for a restart of ${waiting}.`),
                ],
                actionButton(
                  input,
                  "Change…",
                  settingAction(name, value ?? ""),
                ),
              ];
            });
          return [
            dataTable(["Name", "Value", "Action"], rows, "Nothing is set."),
            quiet(
              `This is version ${version}. `,
              h("a", { href: "#/history" }, "The history"),
              " has the earlier ones.",
            ),
          ];
        },
      ),
    ),
};
