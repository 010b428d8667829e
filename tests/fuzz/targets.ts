import { openApi } from "./api.ts";
import { openBridge } from "./bridge.ts";
import { openPeers } from "./peers.ts";
import { openRouter } from "./router.ts";
import type { FuzzTarget } from "./target.ts";

/** The fuzz targets, by name. */
export const TARGETS: ReadonlyMap<string, () => Promise<FuzzTarget>> = new Map([
  ["router", openRouter],
  ["bridge", openBridge],
  ["peers", openPeers],
  ["api", openApi],
]);
