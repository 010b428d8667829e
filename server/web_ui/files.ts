/**
 * The web UI's static files. They are imported as text, so that the bundle and the binary contain them.
 *
 * @module
 */
import api from "./browser/core/api.js" with { type: "text" };
import components from "./browser/core/components.js" with { type: "text" };
import connection from "./browser/core/connection.js" with { type: "text" };
import dialog from "./browser/core/dialog.js" with { type: "text" };
import dom from "./browser/core/dom.js" with { type: "text" };
import format from "./browser/core/format.js" with { type: "text" };
import state from "./browser/core/state.js" with { type: "text" };
import actions from "./browser/actions.js" with { type: "text" };
import activity from "./browser/activity.js" with { type: "text" };
import backups from "./browser/backups.js" with { type: "text" };
import charts from "./browser/charts.js" with { type: "text" };
import diagram from "./browser/diagram.js" with { type: "text" };
import findings from "./browser/findings.js" with { type: "text" };
import history from "./browser/history.js" with { type: "text" };
import impact from "./browser/impact.js" with { type: "text" };
import join from "./browser/join.js" with { type: "text" };
import layout from "./browser/layout.js" with { type: "text" };
import main from "./browser/main.js" with { type: "text" };
import navigation from "./browser/navigation.js" with { type: "text" };
import node from "./browser/node.js" with { type: "text" };
import overview from "./browser/overview.js" with { type: "text" };
import replay from "./browser/replay.js" with { type: "text" };
import routers from "./browser/routers.js" with { type: "text" };
import scene from "./browser/scene.js" with { type: "text" };
import session from "./browser/session.js" with { type: "text" };
import settings from "./browser/settings.js" with { type: "text" };
import timeline from "./browser/timeline.js" with { type: "text" };
import upgrade from "./browser/upgrade.js" with { type: "text" };
import icon from "./browser/icon.svg" with { type: "text" };
import template from "./browser/index.html" with { type: "text" };
import style from "./browser/style.css" with { type: "text" };

/** In dependency order: each module follows those that it imports. */
const MODULES = [
  state,
  format,
  dom,
  api,
  components,
  connection,
  dialog,
  activity,
  backups,
  diagram,
  timeline,
  replay,
  settings,
  history,
  impact,
  actions,
  join,
  routers,
  scene,
  node,
  charts,
  findings,
  overview,
  upgrade,
  navigation,
  session,
  layout,
  main,
];

/** The one supported form of import. Any other stays in the script, where `page_test.ts` detects it. */
const IMPORT = /^import \{\s*\w+(?:,\s*\w+)*,?\s*\} from "\.\/[\w/]+\.js";\n/gm;

/** A top-level JSDoc comment on lines of its own. The browser has no use for these. */
const DOC_COMMENT = /^\/\*\*(?:[^*]|\*(?!\/))*\*\/\n/gm;

/**
 * All modules as one script, because a request for each took half the time to the first paint.
 *
 * The modules are concatenated and their imports deleted, without parsing. They end up in one scope, so:
 *
 * - Every module must be listed in `MODULES`, and no two may declare the same top-level name.
 * - An import must have the form `import { a, b } from "./path.js";`, with no `as`, default, namespace or `../`.
 * - Re-exports and `import()` cannot work, because the individual files are not served.
 *
 * `page_test.ts` checks the first two rules.
 */
const SCRIPT = MODULES.join("\n").replaceAll(IMPORT, "").replaceAll(DOC_COMMENT, "");

/** The HTML, with a placeholder for the members' origins. */
export const PAGE_TEMPLATE: string = template;

/** The other files, by name. */
export const PAGE_FILES: ReadonlyMap<string, string> = new Map([
  ["icon.svg", icon],
  ["style.css", style],
  ["page.js", SCRIPT],
]);
