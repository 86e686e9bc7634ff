import java.io.*;
import java.net.URI;
import java.net.http.*;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.concurrent.Future;
import javax.net.ssl.*;
import org.eclipse.jetty.client.CompletableResponseListener;
import org.eclipse.jetty.client.ContentResponse;
import org.eclipse.jetty.client.StringRequestContent;
import org.eclipse.jetty.http2.client.HTTP2Client;
import org.eclipse.jetty.http2.client.transport.HttpClientTransportOverHTTP2;

/** Client MODE URL sends its input and prints what it receives. */
public class Client {
  static final BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));

  public static void main(String[] args) {
    try {
      trust(System.getenv("CA"));
      var url = URI.create(args[1]);
      switch (args[0]) {
        case "requests" -> requests(url);
        case "download" -> download(url);
        case "jetty" -> jetty(url);
        default -> socket(url, args[0]);
      }
      System.exit(0);
    } catch (Exception e) {
      System.err.println(e);
      System.exit(1);
    }
  }

  static void trust(String file) throws Exception {
    var store = KeyStore.getInstance("PKCS12");
    store.load(null, null);
    store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(new FileInputStream(file)));
    var trusted = TrustManagerFactory.getInstance("PKIX");
    trusted.init(store);
    var context = SSLContext.getInstance("TLS");
    context.init(null, trusted.getTrustManagers(), null);
    SSLContext.setDefault(context);
  }

  static void socket(URI url, String version) throws Exception {
    try (var socket = (SSLSocket) SSLSocketFactory.getDefault().createSocket(url.getHost(), url.getPort())) {
      var parameters = socket.getSSLParameters();
      parameters.setProtocols(new String[] {version});
      parameters.setServerNames(java.util.List.of(new SNIHostName(url.getHost())));
      socket.setSSLParameters(parameters);
      var replies = new BufferedReader(new InputStreamReader(socket.getInputStream()));
      int n = 0;
      for (String line; (line = lines.readLine()) != null; ) {
        if (version.equals("TLSv1.3") && ++n % 7 == 0) socket.startHandshake(); // sends a KeyUpdate
        socket.getOutputStream().write((line + "\n").getBytes());
        var reply = replies.readLine();
        if (reply == null) throw new EOFException();
        System.out.println(reply);
      }
    }
  }

  static void requests(URI url) throws Exception {
    var client = HttpClient.newHttpClient();
    for (String line; (line = lines.readLine()) != null; ) {
      var request = HttpRequest.newBuilder(url).POST(HttpRequest.BodyPublishers.ofString(line + "\n")).build();
      System.out.print(client.send(request, HttpResponse.BodyHandlers.ofString()).body());
    }
  }

  static void download(URI url) throws Exception {
    var request = HttpRequest.newBuilder(url).build();
    HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofInputStream()).body().transferTo(System.out);
  }

  /** Posts each line four times at once, over one connection. */
  static void jetty(URI url) throws Exception {
    var tls = new org.eclipse.jetty.util.ssl.SslContextFactory.Client();
    tls.setSslContext(SSLContext.getDefault());
    tls.setSNIProvider(org.eclipse.jetty.util.ssl.SslContextFactory.Client.SniProvider.NON_DOMAIN_SNI_PROVIDER);
    var client = new org.eclipse.jetty.client.HttpClient(new HttpClientTransportOverHTTP2(new HTTP2Client()));
    client.setSslContextFactory(tls);
    client.setMaxConnectionsPerDestination(1);
    client.start();
    for (String line; (line = lines.readLine()) != null; ) {
      var responses = new ArrayList<Future<ContentResponse>>();
      for (int i = 0; i < 4; i++) {
        responses.add(new CompletableResponseListener(client.POST(url).body(new StringRequestContent(line + "\n"))).send());
      }
      var first = responses.get(0).get().getContentAsString();
      for (var response : responses) {
        if (!response.get().getContentAsString().equals(first)) throw new IOException("the responses differ");
      }
      System.out.print(first);
    }
  }
}
