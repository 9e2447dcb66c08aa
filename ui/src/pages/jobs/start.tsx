// The dialog that starts a run of a job, like `warren job start`.

import type { CallOptions } from "@connectrpc/connect";
import type { VNode } from "preact";

import type { Job } from "#proto/job";
import { OverlapPolicy } from "#proto/service";
import { api } from "../../api";
import { Confirmation, type DialogHandlers } from "../../components/confirmation";
import { Notice } from "../../components/states";
import { imageName, nameOf } from "../../names";

interface StartProps extends DialogHandlers {
  job: Job;
  onStarted: () => void;
}

export function StartConfirmation({ job, onStarted, ...handlers }: StartProps): VNode {
  async function start(requestId: string, options: CallOptions) {
    await api.jobs.startJob({ job: job.id, requestId }, options);
    onStarted();
    return [];
  }

  const active = job.runs.findLast(({ endedAt }) => !endedAt);
  const isReplaced = job.spec?.job?.overlap === OverlapPolicy.REPLACE;
  const mayStart = !active || isReplaced || job.spec?.job?.overlap === OverlapPolicy.ALLOW;
  return (
    <Confirmation
      {...handlers}
      verb="Run"
      subject={nameOf(job)}
      isReady={mayStart}
      caution={active && isReplaced ? `Run ${active.number} has not ended, and will be stopped.` : undefined}
      perform={start}
    >
      <p class="muted">A run starts now, with the image {imageName(job.spec?.container?.image)}.</p>
      {active && !isReplaced && (
        <Notice tone="warn">
          Run {active.number} has not ended
          {!mayStart && ", and runs may not overlap"}.
        </Notice>
      )}
    </Confirmation>
  );
}
