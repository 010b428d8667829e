/** @import { ChartSampleJson, OverviewJson, PageApp, ViewAnswer, ViewAnswers } from "./types.ts" */
import { MAX_SAMPLE_GAP_MS, withSample } from "./charts.js";
import { errorText } from "./format.js";
import { shownView, viewInputOf } from "./shell.js";

/**
 * Returns the function that reads what the shown view needs. A path is asked for once at a time.
 *
 * @param {PageApp} app
 */
export function createViewReader(app) {
  /** @type {Set<string>} */
  const underWay = new Set();
  /** @type {(name: keyof ViewAnswers, path: string) => Promise<void>} */
  const read = async (name, path) => {
    underWay.add(path);
    /** @type {ViewAnswer<unknown>} */
    const answer = await app.call("GET", path).then(
      (value) => ({ value, error: null }),
      (error) => ({
        value: app.state.answers[name]?.value ?? null,
        error: errorText(error),
      }),
    );
    underWay.delete(path);
    if (wanted()[name] === path) {
      app.update({ answers: { ...app.state.answers, [name]: answer } });
    }
  };
  const wanted = () => {
    const input = viewInputOf(app);
    return input ? shownView(app.state).reads(input) : {};
  };
  return async () => {
    const entries =
      /** @type {[keyof ViewAnswers, string][]} */ (Object.entries(wanted()));
    await Promise.all(
      entries.filter(([, path]) => !underWay.has(path)).map((one) =>
        read(...one)
      ),
    );
  };
}

/**
 * Adds an overview's sample to the charts. The whole hour is read only if samples are missing.
 *
 * @param {PageApp} app
 * @param {OverviewJson} overview
 */
export async function extendCharts(app, { sample }) {
  const { samples } = app.state;
  const gapMs = (sample?.at_ms ?? 0) - (samples.at(-1)?.at_ms ?? 0);
  app.update({ samples: withSample(samples, sample) });
  if (gapMs <= MAX_SAMPLE_GAP_MS) return;
  /** @type {{ samples: ChartSampleJson[] } | null} */
  const hour = await app.call("GET", "/v1/charts").catch(() => null);
  if (hour && hour.samples.length >= samples.length) {
    app.update({ samples: hour.samples });
  }
}
