// The read side of the shop: builds a read model from the events of orders, and answers queries from it.
using Catalog;

static string Setting(string name) =>
    Environment.GetEnvironmentVariable(name) ?? throw new InvalidOperationException($"the variable {name} is not set");

var discovery = new Discovery(Setting("PLATFORMD_MASTER_URLS").Split(','), Environment.GetEnvironmentVariable("API_TOKEN"));
Redis Connect(string service) => new(() => discovery.FindAsync(service), Setting("REDIS_PASSWORD"));

var model = new ReadModel(Connect("shop-catalog-db"));
var products = new Cache<List<Product>>(model.GetProductsAsync, maxAge: TimeSpan.FromSeconds(30));
// An instance that cannot reach its database ends here, before it gets requests.
await products.GetAsync();

var builder = WebApplication.CreateSlimBuilder();
builder.Logging.SetMinimumLevel(LogLevel.Warning);
builder.WebHost.UseUrls($"http://*:{Setting("PORT_HTTP")}", $"http://*:{Setting("PORT_METRICS")}");
var app = builder.Build();
app.MapGet("/health", () => "ok\n");
app.MapGet("/products", products.GetAsync);
app.MapGet("/orders/{id}", async (string id) => await model.GetOrderAsync(id) is { } order
    ? Results.Text(order, "application/json")
    : Results.Text("the order is not known yet\n", statusCode: 404));
app.MapGet("/sold", model.GetSoldAsync);
app.MapGet("/metrics", async () => $"# TYPE shop_catalog_position gauge\nshop_catalog_position {await model.GetPositionAsync()}\n");

var events = Connect("shop-events");
var subscriber = Connect("shop-catalog-db");
_ = RepeatAsync("projection", () => model.ApplyNextEventsAsync(events));
_ = RepeatAsync("subscription", () => subscriber.SubscribeAsync(ReadModel.ChangeChannel, products.Invalidate));
Console.WriteLine("started");
await app.RunAsync();

static async Task RepeatAsync(string name, Func<Task> step)
{
    while (true)
    {
        try
        {
            await step();
        }
        catch (Exception error)
        {
            Console.Error.WriteLine($"{name} failed: {error.Message}");
            await Task.Delay(TimeSpan.FromSeconds(1));
        }
    }
}
