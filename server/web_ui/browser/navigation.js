/**
 * The table of views, and the polling of the data that the current one needs. To add a view, add a row here.
 *
 * @module
 */
/** @import { PageRequest, PageView } from "./core/types.ts" */
import { perform } from "./core/api.js";
import { errorText } from "./core/format.js";
import { state, update } from "./core/state.js";
import { ACTIVITY_VIEW } from "./activity.js";
import { BACKUPS_VIEW } from "./backups.js";
import { HISTORY_VIEW } from "./history.js";
import { NODE_VIEW } from "./node.js";
import { OVERVIEW_VIEW } from "./overview.js";
import { REPLAY_VIEW } from "./replay.js";
import { SETTINGS_VIEW } from "./settings.js";
import { UPGRADE_VIEW } from "./upgrade.js";

/** @type {Set<string>} The paths of the requests in flight. */
const IN_FLIGHT = new Set();

/** @type {Map<string, { view: PageView, tab?: string }>} By the first segment of the route. */
export const VIEWS = new Map([
  ["", { view: OVERVIEW_VIEW, tab: "Overview" }],
  ["activity", { view: ACTIVITY_VIEW, tab: "Activity" }],
  ["history", { view: HISTORY_VIEW, tab: "History" }],
  ["settings", { view: SETTINGS_VIEW, tab: "Settings" }],
  ["backups", { view: BACKUPS_VIEW, tab: "Backups" }],
  ["upgrade", { view: UPGRADE_VIEW, tab: "Upgrade" }],
  ["node", { view: NODE_VIEW }],
  ["change", { view: REPLAY_VIEW }],
]);

/** Returns the view that the URL selects. An unknown route shows the overview. */
export function currentView() {
  return VIEWS.get(state.route[0] ?? "")?.view ?? OVERVIEW_VIEW;
}

/** Returns the requests that the current view polls. */
function viewRequests() {
  const { overview } = state;
  return overview ? currentView().reads(overview) : [];
}

/** Fetches everything that the current view needs. */
export function refreshView() {
  return Promise.all(viewRequests().map(poll));
}

/**
 * Sends a request unless it is in flight already, and stores the response. A failure keeps the previous value.
 *
 * @param {PageRequest} request
 */
async function poll(request) {
  const { route, path } = request;
  if (IN_FLIGHT.has(path)) return;
  IN_FLIGHT.add(path);
  const response = await perform(request).then(
    (value) => ({ value, error: null }),
    (error) => ({ value: state.responses[route]?.value ?? null, error: errorText(error) }),
  );
  IN_FLIGHT.delete(path);

  // The user may have navigated meanwhile, for example to the same view of another node.
  const isStillNeeded = viewRequests().some((needed) => needed.path === path);
  if (isStillNeeded) update({ responses: { ...state.responses, [route]: response } });
}
