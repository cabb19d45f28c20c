<!-- Serves one WAR at the root path, behind the sidecar. -->
<Server port="-1">
  <Service name="Catalina">
    <Connector address="127.0.0.1" port="${port.http}"/>
    <Engine name="Catalina" defaultHost="localhost">
      <Valve className="org.apache.catalina.valves.RemoteIpValve" portHeader="X-Forwarded-Port"/>
      <Host name="localhost" createDirs="false" autoDeploy="false" deployOnStartup="false" failCtxIfServletStartFails="true">
        <Valve className="org.apache.catalina.valves.ErrorReportValve" showReport="false" showServerInfo="false"/>
        <Context path="" docBase="${catalina.home}/../app"/>
      </Host>
    </Engine>
  </Service>
</Server>
