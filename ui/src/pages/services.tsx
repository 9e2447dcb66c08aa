import type { VNode } from "preact";

import type { Service } from "#proto/service";
import { list } from "../api";
import { useFilter } from "../components/filter";
import { Page } from "../components/layout";
import { Empty } from "../components/states";
import { useQuery } from "../live";
import { nameOf, qualified } from "../names";
import { stackName } from "../paths";
import { useOutages } from "../problems";
import type { State } from "../status";
import { ALL_STACKS, Filtered, pairs, sizeOf } from "./lists";
import { ServiceTable } from "./service-table";

function texts(service: Service, { label, isCulprit }: State): string[] {
  const { spec, stack } = service;
  const name = qualified(stackName(stack), nameOf(service));
  return [name, label, isCulprit ? "culprit" : "", spec?.container?.image ?? "", ...pairs(spec?.labels)];
}

export function ServicesPage(): VNode {
  const services = useQuery(list.services, ALL_STACKS);
  const outages = useOutages();
  const filter = useFilter("Filter services");
  const empty = <Empty title="No services" command="warren compose up" />;
  return (
    <Page title="Services" summary={sizeOf(services)} actions={filter.input}>
      <div class="card">
        <Filtered query={services} filter={filter} texts={(it) => texts(it, outages.stateOfService(it))} empty={empty}>
          {(rows) => <ServiceTable services={rows} />}
        </Filtered>
      </div>
    </Page>
  );
}
