// The files are imported as text, so that the binary and the bundle hold them.
import activityView from "./browser/activity_view.js" with { type: "text" };
import backupsView from "./browser/backups_view.js" with { type: "text" };
import change from "./browser/change.js" with { type: "text" };
import charts from "./browser/charts.js" with { type: "text" };
import clusterActions from "./browser/cluster_actions.js" with { type: "text" };
import connection from "./browser/connection.js" with { type: "text" };
import dataActions from "./browser/data_actions.js" with { type: "text" };
import demo from "./browser/demo.js" with { type: "text" };
import dialog from "./browser/dialog.js" with { type: "text" };
import dom from "./browser/dom.js" with { type: "text" };
import figures from "./browser/figures.css" with { type: "text" };
import format from "./browser/format.js" with { type: "text" };
import historyView from "./browser/history_view.js" with { type: "text" };
import icon from "./browser/icon.svg" with { type: "text" };
import template from "./browser/index.html" with { type: "text" };
import main from "./browser/main.js" with { type: "text" };
import nodeView from "./browser/node_view.js" with { type: "text" };
import overviewView from "./browser/overview_view.js" with { type: "text" };
import parts from "./browser/parts.js" with { type: "text" };
import picture from "./browser/picture.js" with { type: "text" };
import reader from "./browser/reader.js" with { type: "text" };
import scene from "./browser/scene.js" with { type: "text" };
import screens from "./browser/screens.css" with { type: "text" };
import sessionTree from "./browser/session_tree.js" with { type: "text" };
import settingsView from "./browser/settings_view.js" with { type: "text" };
import shell from "./browser/shell.js" with { type: "text" };
import style from "./browser/style.css" with { type: "text" };

/** Each stands after those that it imports. */
const MODULES = [
  dom,
  format,
  connection,
  parts,
  dialog,
  clusterActions,
  dataActions,
  scene,
  picture,
  change,
  charts,
  demo,
  overviewView,
  nodeView,
  sessionTree,
  activityView,
  historyView,
  settingsView,
  backupsView,
  shell,
  reader,
  main,
];

const IMPORT = /^import \{[^}]*\} from "\.\/\w+\.js";\n/gm;

/** The HTML, with a place for the members. */
export const PAGE_TEMPLATE: string = template;

/**
 * The other files, by name. The modules are sent one after the other as one script, because a request for each took
 * half the time to the first picture. So no two of them may declare the same name.
 */
export const PAGE_FILES: ReadonlyMap<string, string> = new Map([
  ["icon.svg", icon],
  ["style.css", [style, figures, screens].join("\n")],
  ["page.js", MODULES.join("\n").replaceAll(IMPORT, "")],
]);
