# shellcheck shell=bash
# Has Maven download `test:sample` with the settings of the guide. An extension needs no plug-in.

echo '<project><modelVersion>4.0.0</modelVersion><groupId>a</groupId><artifactId>a</artifactId><version>1</version>
    <packaging>pom</packaging><build><extensions><extension>
    <groupId>test</groupId><artifactId>sample</artifactId><version>1</version>
    </extension></extensions></build></project>' >pom.xml
echo "<settings>${https_proxy:+<proxies><proxy><host>127.0.0.1</host><port>65001</port></proxy></proxies>}</settings>" >settings.xml
if [ -n "${https_proxy:-}" ]; then dfnode ca print; else cat "$SSL_CERT_FILE"; fi |
    keytool -importcert -noprompt -alias dfnode -keystore trusted -storepass changeit
export MAVEN_OPTS='-Djavax.net.ssl.trustStore=trusted -Djavax.net.ssl.trustStorePassword=changeit'
mvn -q -B -s settings.xml -gs settings.xml -Dmaven.repo.local=repository validate
python3 -m zipfile -e repository/test/sample/1/sample-1.jar out
