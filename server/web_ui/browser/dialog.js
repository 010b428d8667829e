/** @import { ActionDialog, FieldValues, Markup, PageAction } from "./types.ts" */
import { commandBox, flag, h, quiet, tag, tokenMay } from "./dom.js";
import { asSentence, errorText } from "./format.js";
import { state, update } from "./state.js";

/**
 * Shows that the dialog waits, and then the result. A result is dropped if the dialog has changed meanwhile, so nobody
 * confirms a plan that was made for other values.
 *
 * @param {ActionDialog} waiting
 * @param {() => Promise<ActionDialog["stage"]>} work
 */
async function advance(waiting, work) {
  update({ dialog: waiting });
  const kind = waiting.stage.kind === "running" ? "failed" : "refused";
  /** @type {ActionDialog["stage"]} */
  const stage = await work().catch((error) => ({ kind, why: errorText(error) }));
  if (state.dialog === waiting) update({ dialog: { ...waiting, stage } });
}

/**
 * @param {PageAction} action
 * @param {FieldValues} values
 */
async function dryRun(action, values) {
  if (action.fields?.some(({ name, isRequired }) => isRequired && !values[name])) {
    return update({ dialog: { action, values, stage: { kind: "editing" } } });
  }
  await advance(
    { action, values, stage: { kind: "planning" } },
    async () => ({ kind: "planned", epoch: state.overview?.cluster.primary?.epoch, plan: await action.plan(values) }),
  );
}

/**
 * A button that opens an action's dialog. It changes nothing yet.
 *
 * @param {string} label
 * @param {PageAction} action
 */
export function actionButton(label, action) {
  const may = tokenMay(action.right);
  const values = Object.fromEntries(
    (action.fields ?? []).map(({ name, value, options }) => [name, value ?? options?.[0]?.[0] ?? ""]),
  );
  return h("button", {
    type: "button",
    disabled: !may,
    title: may ? action.title : `This needs the right to ${action.right}: run pgraft ctl page`,
    onclick: () => dryRun(action, values),
  }, label);
}

/** @param {ActionDialog} dialog */
function fieldsOf({ action, values, stage }) {
  const disabled = ["running", "done", "failed"].includes(stage.kind);
  return (action.fields ?? []).map(({ name, label, options, type, isRequired }) => {
    /** @param {{ target: HTMLInputElement }} event */
    const oninput = ({ target }) => {
      const changed = { ...state.dialog?.values, [name]: target.value };
      if (options) return dryRun(action, changed);
      return update({ dialog: { action, values: changed, stage: { kind: "editing" } } });
    };
    const props = { name, disabled, oninput };
    const field = options
      ? h(
        "select",
        props,
        options.map(([value, text]) => h("option", { value, selected: value === values[name] }, text)),
      )
      : h("input", {
        ...props,
        type: type ?? "text",
        step: type && 1,
        value: values[name],
        required: isRequired,
        autocomplete: "off",
        spellcheck: "false",
      });
    return tag("label", label, field);
  });
}

/**
 * @param {ActionDialog["stage"]} stage
 * @returns {Markup}
 */
function stageOf(stage) {
  switch (stage.kind) {
    case "editing":
      return quiet("Check it to see what would happen. That changes nothing.");
    case "outdated":
      return flag("The primary has changed meanwhile. Check it again.");
    case "planning":
      return quiet("Asking the cluster what would happen…");
    case "running":
      return quiet("Under way. It goes on if you close this.");
    case "planned":
      return [tag("h3", "What would happen"), tag("ul.effects", stage.plan.effects.map((one) => tag("li", one)))];
    case "done": {
      const { outcome } = stage;
      return typeof outcome === "string"
        ? tag("p.done", outcome)
        : [tag("p.done", outcome.text), commandBox(outcome.command)];
    }
    case "refused":
      return flag(`This would be refused. ${asSentence(stage.why)}`);
    case "failed":
      return flag(asSentence(stage.why));
  }
}

/**
 * Enter only checks. The button that acts is another one, so that pressing a key twice does nothing.
 *
 * @param {ActionDialog} dialog
 */
function buttonsOf(dialog) {
  const { action, stage } = dialog;
  const run = stage.kind === "planned" ? stage.plan.run : null;
  const isOver = ["running", "done", "failed"].includes(stage.kind);
  const act = () =>
    run && advance({ ...dialog, stage: { kind: "running" } }, async () => ({ kind: "done", outcome: await run() }));
  /** @param {{ target: Element }} event */
  const close = ({ target }) => target.closest("dialog")?.close();
  return tag(
    "footer.row",
    h("button", { type: "button", onclick: close }, isOver ? "Close" : "Cancel"),
    h("button", { type: "submit", disabled: isOver }, "Check"),
    h("button.primary", { type: "button", disabled: !run, onclick: act }, action.verb),
  );
}

/**
 * A plan says who is the primary, and whether it switches over. After a failover it would do something else.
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
 * The open dialog. `main.js` makes it modal.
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
      fieldsOf(dialog),
      h("div.stack.plan", { role: "status", "data-stage": stage.kind }, stageOf(stage)),
      tag("h3", "The same in a terminal"),
      commandBox(action.command(values)),
      buttonsOf(dialog),
    ),
  );
}
