import java.io.IOException;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.UUID;

/** Writes, reads and queries a row over REST. */
public class Shop {
  static final HttpClient CLIENT = HttpClient.newHttpClient();

  static String call(String method, String path, String body) throws Exception {
    var request = HttpRequest.newBuilder(URI.create("http://localhost:7400/v1" + path))
        .header("Content-Type", "application/json")
        .header("Idempotency-Key", UUID.randomUUID().toString())
        .method(method, HttpRequest.BodyPublishers.ofString(body));
    var response = CLIENT.send(request.build(), HttpResponse.BodyHandlers.ofString());
    if (response.statusCode() >= 400) throw new IOException(response.body());
    return response.body();
  }

  public static void main(String[] args) throws Exception {
    var row = "/tables/products/rows/" + URLEncoder.encode("acme/3", "UTF-8").replace("+", "%20");
    call("PUT", row, "{\"name\":\"mixer\",\"price\":60}");
    System.out.println(call("GET", row, ""));
    System.out.println(call("POST", "/sql", """
        {"sql": "select name from products where price = ?", "parameters": [60]}"""));
  }
}
