// One card for each outage: its sentence, the culprit, the change before it, and the button that undoes that.

import type { VNode } from "preact";
import { useId, useState } from "preact/hooks";

import { CauseDetails } from "../../components/cause";
import { Prose } from "../../components/prose";
import { Status } from "../../components/states";
import { count } from "../../format";
import { outageTone, type Outage } from "../../outages";
import { incidentPath } from "../../paths";
import "./cards.css";
import { Undo } from "./undo";

/** The number of cards that are shown at first, and that each click adds. The loss of a node can make dozens. */
const CARDS = 3;
/** The kinds of problems that would repeat the sentence. */
const TOLD_BY_CAUSE = ["requests_failing", "incident", "request_failures", "slow_requests"];

export function OutageCards({ outages }: { outages: readonly Outage[] }): VNode {
  const [limit, setLimit] = useState(CARDS);
  return (
    <>
      {outages.slice(0, limit).map((outage) => (
        <OutageCard key={outage.id} outage={outage} />
      ))}
      {outages.length > limit && (
        <button onClick={() => setLimit(limit + CARDS)}>{count(outages.length - limit, "more outage")}…</button>
      )}
    </>
  );
}

function OutageCard({ outage }: { outage: Outage }): VNode {
  const { cause, stack, incident, problems } = outage;
  const id = useId();
  const tone = outageTone(outage);
  const facts = problems.filter(({ kind }) => !TOLD_BY_CAUSE.includes(kind));
  return (
    <section class={`card cause outage ${tone}`} aria-labelledby={id}>
      <Status tone={tone}>
        <h2 id={id}>
          {stack && <span class="badge">{stack}</span>} <Prose text={cause.message} />
        </h2>
      </Status>
      <CauseDetails cause={cause} stack={stack} undoOf={(change) => <Undo change={change} culprit={outage.id} />}>
        {incident && <a href={incidentPath(stack, incident)}>Incident</a>}
      </CauseDetails>
      {facts.map(({ id, message }) => (
        <p key={id} class="muted">
          <Prose text={message} />
        </p>
      ))}
    </section>
  );
}
