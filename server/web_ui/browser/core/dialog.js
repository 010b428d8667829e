/**
 * The confirmation dialog that every action goes through. It shows the result of a dry run, and enables the action's
 * button only while that result is current. The stages are listed in `ActionDialog`.
 *
 * @module
 */
/** @import { ActionDialog, ActionField, FieldValues, Markup, PageAction } from "./types.ts" */
import { commandBox, hasPermission, quiet, warningText } from "./components.js";
import { h, tag } from "./dom.js";
import { asSentence, errorText } from "./format.js";
import { state, update } from "./state.js";

/**
 * Shows the `waiting` dialog while `work` runs, and then the resulting stage. The result is dropped if the dialog has
 * changed meanwhile, so that nobody confirms a plan that was made for other values.
 *
 * @param {ActionDialog} waiting
 * @param {() => Promise<ActionDialog["stage"]>} work
 */
async function advance(waiting, work) {
  update({ dialog: waiting });
  const kind = waiting.stage.kind === "running" ? "failed" : "refused";
  /** @type {ActionDialog["stage"]} */
  const stage = await work().catch((error) => ({ kind, why: errorText(error) }));
  // Every edit replaces the dialog object, so its identity tells whether the result still applies.
  if (state.dialog === waiting) update({ dialog: { ...waiting, stage } });
}

/**
 * Opens or updates the dialog, and previews the action once all required fields are filled in.
 *
 * @param {PageAction} action
 * @param {FieldValues} values
 */
async function dryRun(action, values) {
  const isIncomplete = action.fields?.some(({ name, isRequired }) => isRequired && !values[name]);
  if (isIncomplete) {
    return update({ dialog: { action, values, stage: { kind: "editing" } } });
  }
  // The epoch counts changes of primary. It is read before planning, so a change meanwhile outdates the plan.
  await advance(
    { action, values, stage: { kind: "planning" } },
    async () => ({ kind: "planned", epoch: state.overview?.cluster.primary?.epoch, plan: await action.plan(values) }),
  );
}

/** @param {ActionField} field */
function initialFieldValue({ value, options }) {
  const firstOptionValue = options?.[0]?.[0];
  return value ?? firstOptionValue ?? "";
}

/**
 * A button that opens an action's dialog. It changes nothing yet.
 *
 * @param {string} label
 * @param {PageAction} action
 */
export function actionButton(label, action) {
  const isPermitted = hasPermission(action.permission);
  const values = Object.fromEntries(
    (action.fields ?? []).map((field) => [field.name, initialFieldValue(field)]),
  );
  return h("button", {
    type: "button",
    disabled: !isPermitted,
    title: isPermitted
      ? action.title
      : `Requires the ${action.permission} permission. Run pgraft ctl ui for a sign-in link`,
    onclick: () => dryRun(action, values),
  }, label);
}

/** @param {ActionDialog["stage"]} stage */
function hasStarted({ kind }) {
  return kind === "running" || kind === "done" || kind === "failed";
}

/**
 * Renders one field. Selecting an option repeats the dry run, whereas typing only invalidates it.
 *
 * @param {ActionDialog} dialog
 * @param {ActionField} field
 */
function fieldControl({ action, values, stage }, { name, options, type, isRequired }) {
  /** @param {{ target: HTMLInputElement }} event */
  const oninput = ({ target }) => {
    const changed = { ...state.dialog?.values, [name]: target.value };
    if (options) return dryRun(action, changed);
    return update({ dialog: { action, values: changed, stage: { kind: "editing" } } });
  };
  const props = { name, disabled: hasStarted(stage), oninput };

  if (options) {
    const choices = options.map(([value, text]) => h("option", { value, selected: value === values[name] }, text));
    return h("select", props, choices);
  }
  return h("input", {
    ...props,
    type: type ?? "text",
    // Without a step of one second, a time input offers only minutes.
    step: type === "datetime-local" ? 1 : undefined,
    value: values[name],
    required: isRequired,
    autocomplete: "off",
    spellcheck: "false",
  });
}

/**
 * @param {ActionDialog["stage"]} stage
 * @returns {Markup}
 */
function stageContent(stage) {
  switch (stage.kind) {
    case "editing":
      return quiet("Select Preview to see the effects without making changes.");
    case "outdated":
      return warningText("The primary has changed. Select Preview again.");
    case "planning":
      return quiet("Running preflight checks…");
    case "running":
      return quiet("In progress. Closing this dialog does not cancel the operation.");
    case "planned":
      return [tag("h3", "Expected effects"), tag("ul.effects", stage.plan.effects.map((effect) => tag("li", effect)))];
    case "done": {
      const { outcome } = stage;
      return typeof outcome === "string"
        ? tag("p.done", outcome)
        : [tag("p.done", outcome.text), commandBox(outcome.command)];
    }
    case "refused":
      return warningText(`Preflight check failed. ${asSentence(stage.why)}`);
    case "failed":
      return warningText(asSentence(stage.why));
  }
}

/**
 * Renders the buttons. Enter only repeats the dry run, so pressing it twice cannot start the action.
 *
 * @param {ActionDialog} dialog
 */
function dialogButtons(dialog) {
  const { action, stage } = dialog;
  const run = stage.kind === "planned" ? stage.plan.run : null;
  const isStarted = hasStarted(stage);
  const confirm = async () => {
    if (!run) return;
    await advance({ ...dialog, stage: { kind: "running" } }, async () => ({ kind: "done", outcome: await run() }));
  };
  /** @param {{ target: Element }} event */
  const close = ({ target }) => target.closest("dialog")?.close();
  return tag(
    "footer.row",
    h("button", { type: "button", onclick: close }, isStarted ? "Close" : "Cancel"),
    h("button", { type: "submit", disabled: isStarted }, "Preview"),
    h("button.primary", { type: "button", disabled: !run, onclick: confirm }, action.verb),
  );
}

/**
 * Invalidates a plan from an earlier epoch. With another primary, the action would have other effects.
 *
 * @param {ActionDialog} dialog
 * @returns {ActionDialog}
 */
function withoutOutdatedPlan(dialog) {
  const { stage } = dialog;
  const isOutdated = stage.kind === "planned" && stage.epoch !== state.overview?.cluster.primary?.epoch;
  return isOutdated ? { ...dialog, stage: { kind: "outdated" } } : dialog;
}

/**
 * Renders the open dialog. `layout.js` makes it modal.
 *
 * @param {ActionDialog} opened
 */
export function actionDialog(opened) {
  const dialog = withoutOutdatedPlan(opened);
  const { action, values, stage } = dialog;
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    return dryRun(action, state.dialog?.values ?? values);
  };
  return h(
    "dialog",
    { key: "dialog", "aria-labelledby": "dialog-title", onclose: () => update({ dialog: null }) },
    h(
      "form.stack",
      { onsubmit },
      h("h2", { id: "dialog-title" }, action.title),
      (action.fields ?? []).map((field) => tag("label", field.label, fieldControl(dialog, field))),
      h("div.stack.plan", { role: "status", "data-stage": stage.kind }, stageContent(stage)),
      tag("h3", "Equivalent command"),
      commandBox(action.command(values)),
      dialogButtons(dialog),
    ),
  );
}
