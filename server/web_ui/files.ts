// The files are imported as text, so that the binary and the bundle hold them.
import actions from "./browser/actions.js" with { type: "text" };
import connection from "./browser/connection.js" with { type: "text" };
import dialog from "./browser/dialog.js" with { type: "text" };
import dom from "./browser/dom.js" with { type: "text" };
import format from "./browser/format.js" with { type: "text" };
import icon from "./browser/icon.svg" with { type: "text" };
import template from "./browser/index.html" with { type: "text" };
import main from "./browser/main.js" with { type: "text" };
import overview from "./browser/overview.js" with { type: "text" };
import picture from "./browser/picture.js" with { type: "text" };
import state from "./browser/state.js" with { type: "text" };
import style from "./browser/style.css" with { type: "text" };
import views from "./browser/views.js" with { type: "text" };

/** In dependency order: each module follows those that it imports. */
const MODULES = [state, format, dom, connection, dialog, actions, picture, overview, views, main];

const IMPORT = /^import \{[^}]*\} from "\.\/\w+\.js";\n/gm;

/** The HTML, with a placeholder for the members. */
export const PAGE_TEMPLATE: string = template;

/**
 * The other files, by name. The modules are concatenated into one script, because a request for each took half the time
 * to the first paint. So no two of them may declare the same name.
 */
export const PAGE_FILES: ReadonlyMap<string, string> = new Map([["icon.svg", icon], ["style.css", style], [
  "page.js",
  MODULES.join("\n").replaceAll(IMPORT, ""),
]]);
