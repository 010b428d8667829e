import { defineSetting } from "./setting_definition.ts";
import { BOOLEAN_TYPE, enumSettingType } from "./value_types.ts";

/** The part of `[api]` for tools that were made for Patroni or ramd. */
export const COMPATIBILITY_SETTINGS = {
  metricsAliases: defineSetting({
    key: "metrics_aliases",
    type: enumSettingType(["none", "patroni", "ramd", "all"]),
    default: "none",
    help: "Whose metric names /metrics has besides pgraft's",
  }),
  openPatroniStatus: defineSetting({
    key: "open_patroni_status",
    type: BOOLEAN_TYPE,
    default: "false",
    help:
      "Whether anybody may read /patroni, /cluster and /history without a token",
  }),
};
