// Gives the page's model outages that would each take a cluster a minute. Returns the claims that are false.
(async () => {
  const { understand } = await import('/ui/model.js');
  const { volumes } = await import('/ui/views/volumes.js');
  const service = (Name, RunningTasks, Labels) => ({ Spec: { Name, Labels }, ServiceStatus: { RunningTasks, DesiredTasks: 1 } });
  const failing = (from, to, reason) => ({ from, to, reason, rate: 2, errors: 2 });
  const critical = (name, Fault) => ({ Findings: [{ Object: `service ${name}`, Severity: 'critical', Fault }] });
  const causes = (model) => model.causes.map(({ name }) => name).join();
  const errors = (model) => model.services.get('db').errors;

  const waiting = [failing('app', 'db', 'waiting')];
  const refused = [failing('app', 'db', 'no_backend')];
  const withdrawn = { services: [service('app', 1), service('db', 0)], status: critical('app', 'no-task-ready') };
  const crashed = { services: [service('app', 0), service('db', 0)] };
  const waking = { services: [service('db', 0, { 'shoal.scale.min': '0' })] };
  const stuck = { ...waking, status: critical('db', 'volume-unavailable') };

  const path = (Name, Services) => ({ Name, Services, State: 'current', Node: 'node1' });
  const data = { ...crashed, volumes: { Copies: [path('/srv/used', ['db']), path('/srv/left', [])] } };
  const view = volumes({ ...understand(data, []), data, matches: () => true });
  const listed = view.filter(Boolean).map((card) => card.textContent).join();

  const claims = {
    'waiting connections are errors': errors(understand(withdrawn, waiting)) === 2,
    'waking a service is no error': errors(understand(waking, waiting)) === 0,
    'a service that cannot wake has errors': errors(understand(stuck, waiting)) === 2,
    'a withdrawn caller is no cause': causes(understand(withdrawn, waiting)) === 'db',
    'a crashed caller is no cause': causes(understand(crashed, refused)) === 'db',
    'unrelated failures are both causes': causes(understand(crashed, [])) === 'app,db',
    'a cycle has a cause': causes(understand(withdrawn, [...refused, failing('db', 'app', 'no_backend')])) === 'db',
    'unused paths are folded away': listed.includes('/srv/used') && !listed.includes('/srv/left'),
  };
  return Object.keys(claims).filter((claim) => !claims[claim]);
})()
